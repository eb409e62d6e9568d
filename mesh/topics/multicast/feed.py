"""Runs one multicast feed: connects its `FeedSender` to a socket, a timer and the members' connections.

::

    YIELDING ── a member's backlog is delivered ──► SENDING ── a member has left ──► MOVING
        ▲                                            │   ▲                             │
        └────── the last such member has left ───────┘   └─── the others have moved ───┘

Any state ends in CLOSED. Frames are queued in all others, but sent only while SENDING.

Three events drive a feed: the publisher writes a frame, a member reports, or the timer ticks. They lead to `send`,
which advances the state, sends what is due and sets the timer. Frames for the members' connections collect in the
sender's `output`, and `write_output` passes them on.
"""

from __future__ import annotations

import asyncio
import enum
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from math import inf

from covey.errors import ResourceError
from covey.system.interface import Interface
from covey.transports.link import Message

from ..publishing.conflation import FeedConflator
from ..publishing.lanes import backlog_of
from ..publishing.overdraft import Overdraft
from ..publishing.progress import delivered_by
from ..publishing.reserve import Reserve
from ..publishing.subscriber import MAX_RELIABLE_BYTES, MAX_RELIABLE_FRAMES, TopicSubscriber
from . import tuning
from .member import Failure, Member
from .network import SendingSockets
from .send_queue import Entry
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


def _exceeds_limits(frames: int, size: int) -> bool:
    """Return whether a queue has more than a connection would take, including the buffers of both kernels."""
    if size >= tuning.MAX_BYTES + tuning.KERNEL_BYTES:
        return True
    if frames <= tuning.MAX_FRAMES:
        return False
    # The frames beyond the limit, at their average size, would have to fit into those buffers.
    excess_bytes = (frames - tuning.MAX_FRAMES) * size / frames
    return excess_bytes > tuning.KERNEL_BYTES


class MulticastFeed:
    """One multicast group on one interface, and its members.

    Args:
        link: the interface.
        is_protected: whether records are encrypted.
        on_change: called with the slot of a member that was admitted or has left.
        on_room: called when the queue has become shorter.

    Attributes:
        slots: the subscribers that have had an offer, whether they are admitted or not.
        reserve: the room for kept values while the queue is full.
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
        self._loop = asyncio.get_running_loop()

        sealer = None
        if is_protected:
            from .sealing import Sealer

            sealer = Sealer(os.urandom)
        feed_id = _random_id()
        self._sockets = SendingSockets(link, feed_id, self.send)
        datagram_size = self._sockets.current.max_datagram_size
        if datagram_size < MIN_DATAGRAM_SIZE:
            self._sockets.close()
            raise ResourceError(link.name, "its MTU is too small")
        self.sender = FeedSender(feed_id, datagram_size, sealer)
        self.slots: dict[Member, FeedSlot] = {}
        self.opened_at = self._loop.time()

        self.state = State.YIELDING
        self._state_ends_at = inf
        self._must_move = False
        """Whether a subscriber has left the group. A switch may go on flooding its port until the others move."""

        self.is_full = False
        self.reserve = Reserve()
        self._overdraft = Overdraft()
        self._is_waited_for = False
        """Whether the queue has had no room for a message, so that `on_room` is due when it shrinks."""

        self.conflator = FeedConflator(self)
        self.conflator.set_paused(is_paused=True)
        self._conflated_end = 0
        """The number after the last message that the conflator has written."""

        self._is_send_scheduled = False
        self._records_at_once = 1
        self._waiting_since: float | None = None
        """When the last attempt to send ended, if it left frames in the queue."""
        self._starved_for = 0.0
        """Seconds in which the queue has waited while the link had room, minus those in which the link was busy."""

        self._timer: asyncio.TimerHandle | None = None
        self._late_ticks = 0
        """How much later than planned the last tick came."""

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
        """End a membership. If the subscriber is still connected, it gets the rest of the feed that way."""
        if not slot.is_connected:
            self.conflator.release_all()  # Only messages in the queue can count as unacknowledged.
        if slot.member not in self.sender.members:
            return  # Writing frames has revealed that its connection is broken, and so has dismissed it already.
        if slot.is_connected:
            self._return_to_connection(slot)
        else:
            self._remove_disconnected(slot)

        remaining = self.admitted
        if not remaining:
            self.conflator.clear()
        # If all remaining members have a backlog, none can deliver the feed's frames yet, so the backlogs go first.
        if self.state is not State.CLOSED and not any(other.is_drained for other in remaining):
            self._enter(State.YIELDING)
        self._update_fullness()
        self._on_change(slot)
        self._send_soon()

    def _return_to_connection(self, slot: FeedSlot) -> None:
        """Resend what a member has not acknowledged over its connection, which also gets all later messages."""
        subscriber = slot.subscriber
        # Even one that has not answered yet will read the offer, and join the group.
        self._must_move = True
        rest = list(self.sender.unacknowledged(slot.member))
        self._remove(slot, rest)

        # The messages that are held back for `latest` are not in the rest, so they move with the subscriber.
        if slot.is_admitted and subscriber.latest:
            subscriber.conflator.take_over(self.conflator.held, sum(entry.size for entry in rest))
        if slot.is_connected:  # Writing the rest may have revealed that the connection is broken.
            subscriber.leave_feed()

    def _remove_disconnected(self, slot: FeedSlot) -> None:
        subscriber = slot.subscriber
        if subscriber.was_cut_off:
            # If it stays away, the publisher counts these messages as lost when it leaves.
            unacknowledged = self.sender.unacknowledged(slot.member)
            subscriber.in_transit += sum(entry.messages for entry in unacknowledged)
        self._remove(slot, rest=None)

    def _remove(self, slot: FeedSlot, rest: list[Entry] | None) -> None:
        self.sender.dismiss(slot.member, rest)
        self.write_output()  # This still needs the slot.
        del self.slots[slot.member]
        slot.subscriber.feed_slot = None

    def handle_report(self, slot: FeedSlot, report: Report) -> None:
        """Handle a member's report: admit or dismiss it, repair its gaps, and send what it has made room for."""
        sender = self.sender
        member = slot.member
        has_made_room = sender.handle_report(member, report)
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
        if has_made_room:
            self.send()
            return
        # Reports come one by one, so an attempt to send after each would be a large part of the feed's cost.
        can_wait_for_tick = self._timer is not None and sender.is_at_rest
        if not can_wait_for_tick:
            self._send_soon()

    def write_output(self) -> None:
        """Write the sender's frames to the members' connections."""
        output = self.sender.output
        while output:
            member, frame, is_urgent, messages = output.popleft()
            self.slots[member].write(frame, messages, is_urgent=is_urgent)

    def _flush_output(self) -> None:
        """Write the sender's frames, and pass the urgent ones to the kernel at once."""
        pipes = [self.slots[output.member].pipe for output in self.sender.output if output.is_urgent]
        self.write_output()
        for pipe in pipes:
            pipe.flush()

    # -- the queue

    def write(self, frame: Message, messages: int, *, at_once: bool) -> None:
        """Queue a frame with this many messages. `at_once` sends it now instead of in the next iteration."""
        self.sender.write(frame, messages, self._loop.time())
        self._update_fullness()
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
        self._conflated_end = self.sender.queue.frames

    def send_control(self, frame: Message) -> None:
        """Write any other frame for the conflator."""
        self.write(frame, 0, at_once=False)

    def _update_fullness(self) -> None:
        queue = self.sender.queue
        if self.is_full:
            # A full queue counts double, so that it has room again only when half of it is free.
            self.is_full = _exceeds_limits(2 * len(queue), 2 * queue.size)
        else:
            self.is_full = _exceeds_limits(len(queue), queue.size)
        if self.is_full:
            self._is_waited_for = True

    def has_room_for_bundle(self, messages: int) -> bool:
        """Return whether to queue messages as one frame. A long queue of bundles would exceed the documented limit."""
        if self.is_full:
            return False
        queue = self.sender.queue
        if queue.size < tuning.KERNEL_BYTES:
            return True
        queued = queue.published - queue.completed
        return queued + messages <= tuning.MAX_FRAMES

    def is_congested(self, size: int) -> bool:
        """Return whether a message of this size with `wait=True` must wait."""
        if self.is_full:
            return True
        queue = self.sender.queue
        is_short = queue.size <= MAX_RELIABLE_BYTES and len(queue) <= MAX_RELIABLE_FRAMES
        if is_short:
            return False
        has_credit = self._overdraft.take(size, queue.passed)
        if has_credit:
            return False
        self._is_waited_for = True
        return True

    # -- sending

    def _send_soon(self) -> None:
        if not self._is_send_scheduled:
            self._is_send_scheduled = True
            self._loop.call_soon(self.send)

    def send(self) -> None:
        """Send datagrams for as long as the members' windows and the socket have room."""
        self._is_send_scheduled = False
        if self.state is State.CLOSED:
            return
        now = self._loop.time()
        queue = self.sender.queue
        taken_before = queue.taken

        self._update_state(now)
        self._update_starvation(now)
        self.sender.is_current = queue.age(now) < tuning.CURRENT_FOR
        self._send_records()

        is_sending = self.state is State.SENDING
        if is_sending and queue:
            self._waiting_since = self._loop.time()
        else:
            self._waiting_since = None

        # A message for `latest` would only age in the queue. In the conflator, a newer one can replace it.
        has_conflated_message = queue.taken < self._conflated_end
        self.conflator.set_paused(is_paused=has_conflated_message or not is_sending)

        # A queue that is never empty is not starved as long as its frames are young.
        if self._starved_for > tuning.MAX_STARVED and queue.age(now) > tuning.MAX_STARVED:
            self._give_up()
        self._start_timer()

        self._update_fullness()
        has_advanced = queue.taken > taken_before
        if has_advanced and self._is_waited_for:
            self._is_waited_for = self.is_full
            self._on_room(self)

    def _send_records(self) -> None:
        """Send what is due, several records at a time.

        Records that leave together wake the members only once. So their number doubles whenever the link takes them
        at once. On a slower link, they would wait outside the queue, where `latest` cannot skip them.
        """
        socket = self._sockets.current
        due = self._due_records()
        while not socket.is_blocked:
            records = list(islice(due, self._records_at_once))
            if not records:
                break
            if self.sender.output:
                self._flush_output()  # Behind a burst, a key would wait at a slow port, or be dropped there.
            socket.send(records[0], self.sender.size, records[1:])

            size = sum(map(len, records))
            is_large = size > tuning.LARGE_RECORD
            is_link_slower = socket.is_blocked or (is_large and socket.is_busy)
            if is_link_slower:
                self._records_at_once = 1
            elif size > self._records_at_once * tuning.LARGE_RECORD:
                self._records_at_once = min(2 * self._records_at_once, tuning.MAX_RECORDS_AT_ONCE)
        self.write_output()

    def _due_records(self) -> Iterator[bytes]:
        """Yield the datagrams of each record that may be sent now. Probes and heartbeats are also sent in pauses."""
        is_sending = self.state is State.SENDING
        while (datagrams := self.sender.next_datagrams(has_room=is_sending)) is not None:
            yield datagrams

    def _update_starvation(self, now: float) -> None:
        """Account for the time since the last attempt to send."""
        if self._waiting_since is None:
            self._starved_for = 0.0
            return
        waited = now - self._waiting_since
        if self._sockets.is_busy:
            # The members' connections would have waited for a busy link too.
            self._starved_for = max(0.0, self._starved_for - waited)
        else:
            self._starved_for += waited

    def _give_up(self) -> None:
        """Move all admitted members back to their connections."""
        slots = self.admitted
        for slot in slots:
            slot.member.fail(Failure.STARVED)
            self.dismiss(slot)
        for slot in slots:
            slot.pipe.flush()  # The program may block the event loop before its next iteration.

    # -- states

    def _enter(self, state: State, seconds: float = inf) -> None:
        self.state = state
        self._state_ends_at = self._loop.time() + seconds
        self._waiting_since = None

    def _update_state(self, now: float) -> None:
        """Make the transitions that are due."""
        if self.state is State.YIELDING:
            drained = [slot.is_drained for slot in self.admitted]
            if drained and all(drained):
                self._state_ends_at = now
            elif any(drained):
                # The first member is now waiting for the feed, so the others get only a little more time.
                self._state_ends_at = min(self._state_ends_at, now + tuning.DRAIN_GRACE)
        if now >= self._state_ends_at:
            self._enter(State.SENDING)

        if self.state is not State.SENDING:
            return  # While the feed yields, it floods nobody, and MOVE would wait behind the members' backlogs.
        if self._must_move and not self._sockets.current.is_blocked:
            self._move(_random_id())

    def _move(self, group: int) -> None:
        """Change the multicast group, if all members can follow and its socket can be opened."""
        self._must_move = False
        if not self.slots:
            return
        if not all(can_move(slot.pipe) for slot in self.slots.values()):
            return
        with suppress(ResourceError):
            self._sockets.move(group)
            self.sender.move(self.sender.members, group)
            if self.state is not State.YIELDING:
                self._enter(State.MOVING, tuning.JOIN_TIME)

    # -- the timer

    def _start_timer(self) -> None:
        if self._timer is not None:
            return
        if self.state is not State.SENDING and self.admitted:
            ticks = 1  # No event marks the end of a backlog or of a move, so each tick looks for it.
        elif self.sender.needs_ticks:
            ticks = self.sender.ticks_to_sleep
        else:
            self._late_ticks = 0
            return
        self._timer = self._loop.call_later(ticks * tuning.TICK, self._tick, ticks)

    def _tick(self, planned_ticks: int) -> None:
        """Let time pass for the sender, and dismiss the members that have failed meanwhile."""
        assert self._timer is not None
        # Time in which the event loop was blocked counts only at the next tick, after its reports have been read.
        ticks = planned_ticks + self._late_ticks
        delay = self._loop.time() - self._timer.when()
        self._late_ticks = max(0, int(delay / tuning.TICK))
        self._timer = None
        self._sockets.close_drained()

        # The sender does no I/O, so it needs the state of the link and the connections to judge those that lag.
        lagging = self.sender.lagging()
        is_link_busy = bool(lagging) and self._sockets.is_busy
        for member in lagging:
            slot = self.slots[member]
            member.has_lanes = slot.subscriber.lanes is not None
            member.awaits_backlog = self.is_behind and not slot.is_drained
        can_send = self.state is State.SENDING and not self._sockets.current.is_blocked

        failed = self.sender.tick(ticks, can_send=can_send, is_link_busy=is_link_busy)
        for member in failed:
            # Dismissing an earlier member writes frames, which can reveal that this one's connection has broken.
            if member in self.slots:
                self.dismiss(self.slots[member])
        self.send()

    # -- closing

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
