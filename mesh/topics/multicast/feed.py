"""Runs one multicast feed: connects its `FeedSender` to a socket, a timer and the members' connections.

::

    YIELDING ── a member's backlog is delivered ──► SENDING ── a member has left ──► MOVING
        ▲                                            │   ▲                             │
        └────── the last such member has left ───────┘   └─── the others have moved ───┘

Any state ends in CLOSED. Frames are queued in all others, but sent only while SENDING.
"""

from __future__ import annotations

import asyncio
import enum
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf

from covey.errors import ResourceError
from covey.system.interface import Interface
from covey.transports.link import Message

from ..publishing.conflation import FeedConflator
from ..publishing.overdraft import Overdraft
from ..publishing.progress import backlog_of, delivered_by
from ..publishing.reserve import Reserve
from ..publishing.subscriber import MAX_RELIABLE_BYTES, MAX_RELIABLE_FRAMES, TopicSubscriber
from . import tuning
from .member import Failure, Member
from .network import SendingSockets
from .sender import FeedSender
from .slot import FeedSlot, can_move
from .wire import MIN_DATAGRAM_SIZE, Report


class State(enum.Enum):
    """What a feed does with its queue."""

    YIELDING = enum.auto()
    """It leaves the link to the earlier messages on its members' connections, which they must deliver first."""
    SENDING = enum.auto()
    MOVING = enum.auto()
    """It pauses while its members join another multicast group."""
    CLOSED = enum.auto()
    """It sends nothing more. Its members get the rest over their connections."""


def _random_id() -> int:
    """Return a 32-bit identifier for a feed, or for the group to which it moves."""
    return int.from_bytes(os.urandom(4))


class MulticastFeed:
    """One multicast group on one interface, and its members.

    Args:
        link: the interface.
        is_protected: whether records are encrypted.
        on_change: called with the slot of a member that was admitted or has left.
        on_room: called when the queue has become shorter.

    Attributes:
        conflator: holds back messages on topics for which all members want only the newest.
        is_full: whether further messages must be dropped. A full queue has room again when half of it is free.

    Raises:
        ResourceError: the socket cannot be opened.
    """

    def __init__(
        self,
        link: Interface,
        *,
        is_protected: bool,
        on_change: Callable[[FeedSlot], None],
        on_room: Callable[[MulticastFeed], None],
    ) -> None:
        self.link = link
        self._on_change = on_change
        self._on_room = on_room
        sealer = None
        if is_protected:
            from .sealing import Sealer

            sealer = Sealer(os.urandom)
        feed_id = _random_id()
        self._sockets = SendingSockets(link, feed_id, self.send)
        if (size := self._sockets.current.max_datagram_size) < MIN_DATAGRAM_SIZE:
            self._sockets.close()
            raise ResourceError(link.name, "its MTU is too small")
        self.sender = FeedSender(feed_id, size, sealer)
        self.slots: dict[Member, FeedSlot] = {}
        self.reserve = Reserve()
        self.conflator = FeedConflator(self)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self.opened_at = self._loop.time()
        self.state = State.YIELDING
        self._state_ends_at = inf
        self.is_full = False
        self._is_scheduled = False
        self._is_waited_for = False
        """Whether the queue has had no room for a message, so that `on_room` is due when it shrinks."""
        self._must_move = False
        """Whether a subscriber has left the group. A switch may go on flooding its port until the others move."""
        self._records_at_once = 1
        self._waiting_since: float | None = None
        """When the last attempt to send ended, if it left frames in the queue."""
        self._starved = 0.0
        """Seconds in which the queue has waited while the link had room, minus those in which the link was busy."""
        self._late_ticks = 0
        """How much later than planned the last tick came."""
        self._newest_end = 0
        """The number after the last frame that the conflator has written."""
        self._overdraft = Overdraft()
        self.conflator.set_paused(is_paused=True)

    @property
    def admitted(self) -> list[FeedSlot]:
        """The members that get its frames."""
        return [slot for slot in self.slots.values() if slot.is_admitted]

    @property
    def is_behind(self) -> bool:
        """Whether a frame has been waiting since the last review."""
        return self.sender.queue.age(self._loop.time()) > tuning.REVIEW_INTERVAL

    @property
    def is_link_busy(self) -> bool:
        """Whether datagrams are waiting for the link."""
        return self._sockets.is_busy

    @property
    def _has_moved(self) -> bool:
        """Whether it sends to another group than the one that its offers name."""
        return self._sockets.group != self.sender.feed

    # -- members

    def offer(self, subscriber: TopicSubscriber, member_id: int) -> None:
        """Invite a subscriber. It is admitted when it has reported a probe."""
        assert subscriber.pipe is not None
        # An older node can join only the feed's first group, so the others must return there.
        if self._has_moved and not can_move(subscriber.pipe):
            self._move(self.sender.feed)
            if self._has_moved:
                return  # The move has failed, and the next regrouping tries again.
        slot = FeedSlot(self, subscriber, subscriber.pipe, member_id)
        subscriber.feed_slot = slot
        self.slots[slot.member] = slot
        self.sender.offer(slot.member)
        if self._has_moved:
            self.sender.move([slot.member], self._sockets.group)
        self.write_output()
        slot.pipe.flush()  # The program may block the event loop before its next iteration.

    def admit(self, slot: FeedSlot) -> None:
        """Send a subscriber's messages through the feed from now on. If it has not answered yet, they wait for that."""
        self.conflator.release_all()  # It has these messages, or newer ones.
        slot.backlog_end = delivered_by(slot.pipe) + backlog_of(slot.pipe)
        self.sender.admit(slot.member)
        slot.subscriber.enter_feed()
        self._on_change(slot)
        self._send_soon()

    def dismiss(self, slot: FeedSlot) -> None:
        """Move a subscriber back to its connection, and resend what it has not acknowledged."""
        if not slot.is_connected:
            self.conflator.release_all()
        if slot.member not in self.sender.members:  # Its connection broke while frames were written.
            return
        member = slot.member
        subscriber = slot.subscriber
        if subscriber.was_cut_off and not slot.is_connected:
            subscriber.in_transit += sum(entry.messages for entry in self.sender.unacknowledged(member))
        # One that has not answered yet will still read the offer, and join the group.
        self._must_move |= slot.is_connected
        rest = [*self.sender.unacknowledged(member)] if slot.is_connected else None
        self.sender.dismiss(member, rest)
        self.write_output()
        del self.slots[member]
        subscriber.feed_slot = None

        # The messages that are held back for `latest` are not in the rest, so they move with the subscriber.
        if slot.is_admitted and rest is not None and subscriber.latest:
            subscriber.conflator.take_over(self.conflator.held, sum(entry.size for entry in rest))
        if slot.is_connected:
            subscriber.leave_feed()

        admitted = self.admitted
        if not admitted:
            self.conflator.clear()
        # If all remaining members have a backlog, none can deliver the feed's frames yet, so the backlogs go first.
        if self.state is not State.CLOSED and not any(other.is_drained for other in admitted):
            self._enter(State.YIELDING)
        self._check_room()
        self._on_change(slot)
        self._send_soon()

    def handle_report(self, slot: FeedSlot, report: Report) -> None:
        """Handle a member's report."""
        sender = self.sender
        member = slot.member
        is_unblocked = sender.handle_report(member, report)
        if member.failure is not None:
            self.dismiss(slot)
        elif member.is_reached and not slot.is_admitted:
            self.admit(slot)
        if sender.output:
            self.write_output()
        # Repairs and datagrams leave at once, because the program may block the event loop before its next iteration.
        if report.gaps:
            self._sockets.handle_loss()
            slot.pipe.flush()
        if is_unblocked:
            self.send()
        # Reports come one by one, so an attempt to send after each would be a large part of the feed's cost.
        elif self._timer is None or not sender.is_at_rest:
            self._send_soon()

    def write_output(self) -> None:
        """Write the sender's frames to the members' connections."""
        output = self.sender.output
        while output:
            member, frame, is_urgent, messages = output.popleft()
            self.slots[member].write(frame, messages, is_urgent=is_urgent)

    def _flush_output(self) -> None:
        pipes = [self.slots[output.member].pipe for output in self.sender.output if output.is_urgent]
        self.write_output()
        for pipe in pipes:
            pipe.flush()

    # -- frames

    def write(self, frame: Message, messages: int, *, at_once: bool) -> None:
        """Queue a frame with this many messages. `at_once` sends it now instead of in the next iteration."""
        self.sender.write(frame, messages, self._loop.time())
        self._check_room()
        if at_once:
            self.send()
        else:
            self.write_output()
            self._send_soon()

    def write_newest(self, topic: bytes, frame: Message, skipped: int, *, at_once: bool) -> None:
        """Queue a message for `latest` subscriptions, or hold it back while earlier ones are waiting."""
        self.conflator.offer(topic, frame, skipped)
        if at_once:
            self.send()

    def send_message(self, frame: Message) -> None:
        """Write a MESSAGE frame for the conflator."""
        self.write(frame, 1, at_once=False)
        self._newest_end = self.sender.queue.frames

    def send_control(self, frame: Message) -> None:
        """Write any other frame for the conflator."""
        self.write(frame, 0, at_once=False)

    def _check_room(self) -> None:
        queue = self.sender.queue
        # A full queue counts double, so that it has room again only when half of it is free.
        weight = 2 if self.is_full else 1
        frames = weight * len(queue)
        size = weight * queue.size
        # The frames beyond the limit, at their average size, would be in the kernel's buffers on a connection.
        has_too_many = (frames - tuning.MAX_FRAMES) * size > tuning.KERNEL_BYTES * frames
        self.is_full = has_too_many or size >= tuning.MAX_BYTES + tuning.KERNEL_BYTES
        self._is_waited_for |= self.is_full

    def has_room_for_bundle(self, messages: int) -> bool:
        """Return whether to queue messages as one frame. A long queue of bundles would exceed the documented limit."""
        if self.is_full:
            return False
        queue = self.sender.queue
        queued = queue.published - queue.completed
        return queued + messages <= tuning.MAX_FRAMES or queue.size < tuning.KERNEL_BYTES

    def is_congested(self, size: int) -> bool:
        """Return whether a message of this size with `wait=True` must wait."""
        queue = self.sender.queue
        if self.is_full:
            return True
        if queue.size <= MAX_RELIABLE_BYTES and len(queue) <= MAX_RELIABLE_FRAMES:
            return False
        if self._overdraft.take(size, queue.passed):
            return False
        self._is_waited_for = True
        return True

    # -- sending

    def _send_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self.send)

    def _enter(self, state: State, seconds: float = inf) -> None:
        self.state = state
        self._state_ends_at = self._loop.time() + seconds
        self._waiting_since = None

    def _update_state(self, now: float) -> None:
        if self.state is State.YIELDING:
            drained = [slot.is_drained for slot in self.admitted]
            if any(drained):
                grace = 0 if all(drained) else tuning.DRAIN_GRACE
                self._state_ends_at = min(self._state_ends_at, now + grace)
        if now >= self._state_ends_at:
            self._enter(State.SENDING)
        if self.state is not State.SENDING:
            return  # While the feed yields, it floods nobody, and MOVE would wait behind the members' backlogs.
        if self._must_move and not self._sockets.current.is_blocked:
            self._move(_random_id())

    def _move(self, group: int) -> None:
        """Change the multicast group, if all members can follow."""
        self._must_move = False
        if not self.slots or not all(can_move(slot.pipe) for slot in self.slots.values()):
            return
        with suppress(ResourceError):
            self._sockets.move(group)
            self.sender.move(self.sender.members, group)
            if self.state is not State.YIELDING:
                self._enter(State.MOVING, tuning.JOIN_TIME)

    def send(self) -> None:
        """Send datagrams for as long as the members' windows and the socket have room."""
        self._is_scheduled = False
        if self.state is State.CLOSED:
            return
        now = self._loop.time()
        sender = self.sender
        taken = sender.queue.taken
        self._update_state(now)
        self._count_starvation(now)

        sender.is_current = sender.queue.age(now) < tuning.CURRENT_FOR
        self._send_records()
        is_sending = self.state is State.SENDING
        self._waiting_since = self._loop.time() if is_sending and sender.queue else None
        # A message would only age in the queue. In the conflator, a newer one can replace it.
        self.conflator.set_paused(is_paused=not is_sending or sender.queue.taken < self._newest_end)
        is_starved = min(self._starved, sender.queue.age(now)) > tuning.MAX_STARVED
        if is_starved:
            self._give_up()

        self._start_timer()
        self._check_room()
        if self._is_waited_for and sender.queue.taken > taken:
            self._is_waited_for = self.is_full
            self._on_room(self)

    def _send_records(self) -> None:
        """Send what is due.

        Records that leave together wake the members only once. So their number doubles whenever the link takes them
        at once. On a slower link, they would wait outside the queue, where `latest` cannot skip them.
        """
        sender = self.sender
        socket = self._sockets.current
        records = iter(partial(sender.next_datagrams, has_room=self.state is State.SENDING), None)
        while not socket.is_blocked and (batch := [*islice(records, self._records_at_once)]):
            if sender.output:
                self._flush_output()  # Behind a burst, a key would wait at a slow port, or be dropped there.
            size = sum(map(len, batch))
            socket.send(batch[0], sender.size, batch[1:])
            is_large = size > tuning.LARGE_RECORD
            is_link_slower = socket.is_blocked or (is_large and socket.is_busy)
            if is_link_slower:
                self._records_at_once = 1
            elif size > self._records_at_once * tuning.LARGE_RECORD:
                self._records_at_once = min(2 * self._records_at_once, tuning.MAX_RECORDS_AT_ONCE)
        self.write_output()

    def _count_starvation(self, now: float) -> None:
        """Update `_starved`. Waiting for a busy link does not count, because the connections would wait for it too."""
        if self._waiting_since is None:
            self._starved = 0.0
        elif self._sockets.is_busy:
            self._starved = max(0.0, self._starved - (now - self._waiting_since))
        else:
            self._starved += now - self._waiting_since

    def _give_up(self) -> None:
        """Move all admitted members back to their connections."""
        slots = self.admitted
        for slot in slots:
            slot.member.fail(Failure.STARVED)
            self.dismiss(slot)
        for slot in slots:
            slot.pipe.flush()  # The program may block the event loop before its next iteration.

    def _start_timer(self) -> None:
        if self._timer is not None:
            return
        # No event marks the end of a backlog or of a move.
        is_watching = self.state is not State.SENDING and bool(self.admitted)
        if is_watching or self.sender.needs_ticks:
            ticks = 1 if is_watching else self.sender.ticks_to_sleep
            self._timer = self._loop.call_later(ticks * tuning.TICK, self._tick, ticks)
        else:
            self._late_ticks = 0

    def _tick(self, ticks: int) -> None:
        assert self._timer is not None
        # Time in which the event loop was blocked counts only at the next tick, after its reports have been read.
        elapsed = ticks + self._late_ticks
        self._late_ticks = max(0, int((self._loop.time() - self._timer.when()) / tuning.TICK))
        self._timer = None
        self._sockets.close_drained()

        lagging = self.sender.lagging()
        is_link_busy = bool(lagging) and self._sockets.is_busy
        for member in lagging:
            member.has_lanes = self.slots[member].subscriber.lanes is not None
            member.awaits_backlog = self.is_behind and not self.slots[member].is_drained
        can_send = self.state is State.SENDING and not self._sockets.current.is_blocked
        for member in self.sender.tick(elapsed, can_send=can_send, is_link_busy=is_link_busy):
            # Dismissing an earlier member writes frames, which can reveal that this one's connection has broken.
            if member in self.slots:
                self.dismiss(self.slots[member])
        self.send()

    def stop_sending(self) -> None:
        """Send no more datagrams. `close` must follow."""
        self._enter(State.CLOSED)

    def close(self) -> None:
        """Move all members back to their connections, and close the socket."""
        self.stop_sending()
        self.conflator.release_all()
        self._sockets.close()
        if self._timer is not None:
            self._timer.cancel()
        for slot in list(self.slots.values()):
            self.dismiss(slot)
