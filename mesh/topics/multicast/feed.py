"""Runs one multicast feed: connects its `FeedSender` to a socket, a timer and the members' connections."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from itertools import islice
from math import inf

from covey.errors import ResourceError
from covey.system.interface import Interface
from covey.transports.link import Message

from ..publishing.conflation import FeedConflator
from ..publishing.progress import backlog_of, delivered_by
from ..publishing.reserve import Reserve
from ..publishing.subscriber import TopicSubscriber
from .lag import SMALL_BACKLOG, LagMeter, RateMeter
from .member import TICK, Failure, Member
from .network import SendingSockets
from .pace import MAX_TIMER_DELAY, PAUSE, Flow, Pace
from .sender import FeedSender
from .slot import CONGESTED_BYTES, FeedSlot, can_move
from .wire import MIN_DATAGRAM_SIZE, Report

_MAX_FRAMES, _MAX_BYTES = 10_000, 256 << 20
_KERNEL_BYTES = 16 << 20
"""Queue limits of a feed: those of a connection, plus what the kernels at both ends would hold for one. Beyond them,
its members miss messages."""
_MAX_RELIABLE_FRAMES, _MAX_RELIABLE_BYTES = 256, 4 << 20
"""Queue length and size at which `wait=True` blocks."""
_MAX_NEWCOMER_WAIT = 0.1
"""Seconds for which a new member may have to wait for the frames of the others."""
_AHEAD_BLAME, _URGENT_BLAME = 0.5, 2.5
"""How much holding up the feed counts if connections would be far behind anyway, and if little time is left:
the node is leaving, or an earlier hold-up has used up part of the permitted delay."""
_MAX_LATE_BLAME = 4
"""The most ticks that a late one counts for, while the program blocks its event loop."""
_FULL_FOR, _CONTENDED_FOR = 0.2, 30.0
"""Seconds for which the link counts as full after the socket has blocked, and as contended after a loss during that
time. Such a loss may have happened in the interface's own queue, which reports it only for single datagrams."""
_SATURATED_AFTER = 0.5
"""A link is saturated if datagrams have been waiting for it for this many seconds without a break."""
_QUEUEING_AFTER = 0.1
"""After this many seconds of that, the interface's queue may be what delays the members' reports."""
_SCARCE_FOR = 1.0
"""Seconds after that in which a feed skips for `latest` instead of queueing, because it could not catch up."""
_CATCH_UP_TIME = 0.25
"""Otherwise, it skips once a message has waited for this many seconds. Its rate is measured over at least as long."""
_MAX_SOCKET_DELAY = 0.05
"""Seconds of traffic in the socket at which it holds back messages for `latest`. The connections on the link wait
behind those bytes, and their conflators would answer a longer delay by leaving the link to the feed."""
_DRAIN_GRACE = 0.1
"""Seconds for which a new feed waits for the other connections, after the first has delivered its backlog."""
_MAX_EXTRA_BACKLOG = 0.5
"""Seconds, at that one's rate, by which a backlog may then exceed the median."""
_TCP_BURST = 64 << 10
"""Connections take turns on a link with up to this many bytes, so a smaller lead says nothing about their ports."""
_CURRENT_FOR = 0.05
"""Seconds for which frames may wait before a feed asks for more reports in order to keep the link busy."""
_LOSSY_FOR = 1.0
"""Seconds after a repair in which another one is expected."""
_GUARDED_FOR = 60.0
"""Seconds after a `latest` member's loss in which a heartbeat follows each message. Otherwise only the next message
would reveal a loss at the end, and replace the repaired one. This costs too much for a link that loses nothing."""
_JOIN_TIME = 0.03
"""Seconds that members get to join a new group, and switches to learn of it."""
_MAX_BATCH, _LARGE_RECORD = 16, 48 << 10
"""The most records that are built before they are sent, and the average size at which a batch tests the link."""


class MulticastFeed:
    """One multicast group on one interface, and its members.

    Args:
        link: the interface.
        is_protected: whether records are encrypted.
        on_change: called with the slot of a member that was admitted or has left.
        on_room: called when the queue has become shorter.
        traffic: returns the publisher's feeds and connections on the link.

    Attributes:
        rate: the bytes per second that it has sent recently; infinite until that is measured.
        is_postponed: whether it admits nobody, because the program blocks its event loop.
        is_leaving: set by the owner when little time is left, so that the feed tolerates slow members for less time.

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
        traffic: Callable[[], Mapping[object, Flow]],
    ) -> None:
        self.link, self._on_change, self._on_room = link, on_change, on_room
        self._traffic = traffic
        self._sent = 0
        """The bytes in its datagrams so far, except for the probes while it yields. Behind a long queue, those would
        look like a tiny share of the link, and the feed would give up before its first record has had its turn."""
        self._batch_size = 1
        sealer = None
        if is_protected:
            from .sealing import Sealer

            sealer = Sealer(os.urandom)
        feed_id = int.from_bytes(os.urandom(4))
        self._sockets = SendingSockets(link, feed_id, self.send)
        if (size := self._sockets.current.max_datagram_size) < MIN_DATAGRAM_SIZE:
            self._sockets.close()
            raise ResourceError(link.name, "its MTU is too small")
        self.sender = FeedSender(feed_id, size, sealer)
        self.slots: dict[Member, FeedSlot] = {}
        self.reserve = Reserve()
        self.conflator = FeedConflator(self)
        """Holds back messages on topics for which all members want only the newest."""
        self._loop = asyncio.get_running_loop()
        self.opened_at = self._loop.time()
        self.pace = Pace(self.opened_at)
        self._meter = LagMeter(self.conflator)
        self.rate, self._measured = inf, (self.opened_at, 0)
        """The time and `_sent` of the last measurement of `rate`."""
        self._checked_at = self._idle_at = self.opened_at
        """When the connections' backlogs were last looked at, and when the link was last seen without a queue."""
        self._timer: asyncio.TimerHandle | None = None
        self._yields = True
        """Whether the members still have earlier messages on their connections. The feed leaves the link to those."""
        self._yields_until, self._best_rate = inf, 0.0
        """When it stops yielding because one of those connections has finished, and that one's bytes per second."""
        self.conflator.set_paused(is_paused=True)
        self.is_postponed = False
        self._is_scheduled = self._is_closed = self._is_waited_for = self._must_move = False
        self._is_full = self._is_contended = self._is_loaded = self._is_queueing = self.is_leaving = False
        self._blocked_at = self._contended_at = self._moving_until = self._scarce_until = -inf
        self._repaired_at = self._guarded_until = -inf
        self._overdraft = self._overdraft_since = 0
        """The weight of the `wait=True` messages admitted to a long queue, and the frame at which that count began."""

    @property
    def admitted(self) -> list[FeedSlot]:
        """The members that get its frames."""
        return [slot for slot in self.slots.values() if slot.is_admitted]

    @property
    def lag(self) -> float:
        """The lag that a connection must match to be offered this feed; infinite if that would be unfair.

        On a saturated link, a feed gets a larger share than a connection. One that yields has not begun to deliver.
        """
        is_saturated = self._is_loaded and self._loop.time() > self._idle_at + _SATURATED_AFTER
        return inf if self._yields or (is_saturated and self._sockets.is_busy) else self._meter.seconds

    def measure(self) -> None:
        """Sample the lag, and look at the link again."""
        now, (measured_at, sent) = self._loop.time(), self._measured
        self._meter.record(self.sender.queue.age(now))
        if now > measured_at + _CATCH_UP_TIME:
            self.rate, self._measured = (self._sent - sent) / (now - measured_at), (now, self._sent)
        self._sockets.close_drained()
        if self._sockets.is_busy and not self._is_loaded:
            self._is_loaded, self._idle_at = True, now

    def flow(self) -> Flow:
        """Return its traffic so far. As for a connection, what waits for the link does not count yet."""
        return Flow(max(0, self._sent - self._sockets.backlog), len(self.slots))

    # -- members

    def can_serve(self, subscriber: TopicSubscriber) -> bool:
        """Return whether a new member's messages would wait no longer in the queue than on its connection."""
        queue, now = self.sender.queue, self._loop.time()
        return queue.age(now) <= _MAX_NEWCOMER_WAIT or 2 * backlog_of(subscriber.pipe) >= queue.size

    def offer(self, subscriber: TopicSubscriber, member_id: int, meter: RateMeter) -> None:
        """Invite a subscriber. It is admitted when it has reported a probe."""
        assert subscriber.pipe is not None
        if self._sockets.group != self.sender.feed and not can_move(subscriber.pipe):
            self._move(self.sender.feed)
            if self._sockets.group != self.sender.feed:
                return
        subscriber.feed_slot = slot = FeedSlot(self, subscriber, subscriber.pipe, member_id, meter)
        meter.watch()  # The last copies before its admission show how much may bypass the feed later.
        self.slots[slot.member] = slot
        self.sender.offer(slot.member)
        if self._sockets.group != self.sender.feed:
            self.sender.move([slot.member], self._sockets.group)
        # An offer must not change when messages leave, because that shifts which ones `latest` skips.
        is_flush_due = bool(slot.pipe.outbox)
        self.write_output()
        if not is_flush_due:
            slot.pipe.flush()  # A message that follows in this iteration would otherwise not be sent at once.

    def admit(self, slot: FeedSlot) -> None:
        """Send a subscriber's messages through the feed from now on. If it has not answered yet, they wait for that."""
        self.conflator.release_all()  # It has these messages, or newer ones.
        slot.drained_at = delivered_by(slot.pipe) + backlog_of(slot.pipe)
        self.sender.admit(slot.member)
        self._on_change(slot)
        self._check_yielding()

    @property
    def newcomers(self) -> list[FeedSlot]:
        """The subscribers without a backlog that are just joining its group, if they can answer promptly."""
        now = self._loop.time()
        since = inf if self._yields or now < self._scarce_until else now - _JOIN_TIME
        return [
            slot
            for slot in self.slots.values()
            if slot.offered_at > since and slot.was_idle and not slot.is_admitted
        ]

    def _admit_if_ready(self, slot: FeedSlot, now: float) -> None:
        if slot.is_admitted or self.is_postponed:
            return
        if slot.member.is_reached or (slot.member.has_joined and now < slot.trusted_until):
            self.admit(slot)

    def note_loop_delay(self, seconds: float) -> None:
        """Note for how long the program has blocked its event loop after a message."""
        self.is_postponed = seconds > PAUSE
        for slot in list(self.slots.values()):
            if slot.member in self.slots:
                self._admit_if_ready(slot, self._loop.time())

    def _start_yielding(self) -> None:
        self._yields, self._yields_until = True, inf
        self.conflator.set_paused(is_paused=True)

    def _check_yielding(self) -> None:
        """Begin to send when the connections have delivered their backlogs, or soon after the first one has."""
        if not self._yields:
            return
        now = self._loop.time()
        checked_at, self._checked_at = self._checked_at, now
        if self._yields_until == inf:
            if not (drained := [slot for slot in self.admitted if slot.is_drained]):
                return
            self._yields_until, self._best_rate = (
                checked_at + _DRAIN_GRACE,
                max(slot.rate(now) for slot in drained),
            )
        behind = [slot for slot in self.slots.values() if not slot.is_drained]
        if behind and now < self._yields_until:
            if self.sender.queue.size + _TCP_BURST < self._best_rate * _DRAIN_GRACE:
                self.conflator.release_all()  # The members that are ready would not have skipped these.
            return
        self._yields = False
        if self.sender.queue.age(drained_at := self._yields_until - _DRAIN_GRACE) > 0:
            self.conflator.release_all()
            self._skip_outdated(drained_at)  # They were queued for some members when others were admitted.
        self._dismiss_slow_ports(behind, now)
        self.conflator.set_paused(is_paused=self._yields)

    def _dismiss_slow_ports(self, behind: list[FeedSlot], now: float) -> None:
        """Dismiss those whose connections suggest a slow port, which the feed would flood."""
        # Only on a slow link can a connection still be waiting for its turn.
        turn = _TCP_BURST if self._best_rate * _DRAIN_GRACE < 2 * _TCP_BURST else CONGESTED_BYTES
        # A full link evens out the rates, so that a slow port shows only in the backlog that it has built up.
        backlogs = sorted(backlog_of(slot.pipe) for slot in self.slots.values()) or [0]
        limit = backlogs[len(backlogs) // 2] + max(SMALL_BACKLOG, self._best_rate * _MAX_EXTRA_BACKLOG)
        for slot in behind:
            is_slow = 2 * slot.rate(now, _TCP_BURST) < self._best_rate
            if backlog_of(slot.pipe) > (turn + CONGESTED_BYTES if is_slow else limit):
                slot.member.failure = Failure.SLOW
                self.dismiss(slot)

    def dismiss(self, slot: FeedSlot) -> None:
        """Move a subscriber back to its connection, and resend what it has not acknowledged."""
        if not slot.is_connected:
            self.conflator.release_all()
        if slot.member not in self.sender.members:  # Its connection broke while frames were written.
            return
        member, subscriber = slot.member, slot.subscriber
        if subscriber.was_cut_off and not slot.is_connected:
            subscriber.in_transit += sum(entry.messages for entry in self.sender.unacknowledged(member))
        # One that has not answered yet will still read the offer, and join the group.
        self._must_move |= slot.is_connected
        if member.holding:
            self.pace.begin_recovery()
        rest, held = slot.rest() if slot.is_connected else (None, {})
        self.sender.dismiss(member, rest)
        self.write_output()
        del self.slots[slot.member]
        slot.subscriber.feed_slot = None
        if slot.is_admitted and rest is not None and subscriber.latest:
            subscriber.conflator.take_over(held, sum(entry.size for entry in rest))
        if not (admitted := self.admitted):
            self.conflator.clear()
        if not any(other.is_drained for other in admitted):
            self._start_yielding()
        self._on_change(slot)
        self._send_soon()

    def check_bypass(self, slot: FeedSlot, size: int) -> None:
        """Dismiss a member if a message for its connection could hold up the feed's frames.

        This must precede the write, so that the rest of the feed goes ahead of the message.
        """
        sender, member = self.sender, slot.member
        if sender.queue and not member.is_started:
            self.send()  # Its key then precedes the message.
        if member not in self.slots:
            return
        end = sender.queue.frames
        first = next((entry.number for entry in sender.unacknowledged(member)), end)
        # A connection that is slower than the feed would have fallen behind without it, unless it skips messages.
        min_rate = 0.0 if self.rate == inf or slot.subscriber.latest else self.rate
        if slot.bypass.would_hold_up(range(first, end), size, min_rate):
            member.failure = Failure.BYPASSED
            self.dismiss(slot)
        elif slot.bypass.meter.is_busy and first < end:
            sender.request_reports()  # Frames that it has reported cannot be held up.
            self._send_soon()

    def handle_report(self, slot: FeedSlot, report: Report) -> None:
        """Handle a member's report."""
        sender, member = self.sender, slot.member
        if report.gaps:
            self._note_loss(slot, report.gaps[0][0])
        is_unblocked = sender.handle_report(member, report, is_link_busy=self._is_queueing)
        if member.failure is not None:
            self.dismiss(slot)
        elif not member.is_started:
            self._admit_if_ready(slot, self._loop.time())
        if sender.output:
            self.write_output()
        # Repairs and datagrams leave at once, because the program may block the event loop before its next iteration.
        if report.gaps:
            slot.pipe.flush()
        if is_unblocked:
            self.send()
        # Reports come one by one, so an attempt to send after each would be a large part of the feed's cost.
        elif self._is_loaded or self._yields or self._timer is None or not sender.is_at_rest:
            self._send_soon()

    def _note_loss(self, slot: FeedSlot, number: int) -> None:
        self._repaired_at = now = self._loop.time()
        if now < self._blocked_at + _FULL_FOR:
            self._is_contended, self._contended_at = True, now
        # On a full link, its connection would skip messages too.
        if not slot.subscriber.latest or now < self._scarce_until:
            return
        self._guarded_until = now + _GUARDED_FOR
        if self.sender.has_overtaken(number, slot.skips()):
            slot.member.note_skip(self.sender.queue.published, Failure.LOSSY)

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
        self.sender.write((frame,), messages, self._loop.time())
        if at_once:
            self.send()
        else:
            self.write_output()
            self._send_soon()

    def write_newest(self, topic: bytes, frame: Message, skipped: int, *, at_once: bool) -> None:
        """Queue a message for `latest` subscriptions, or hold it back while the link is full."""
        may_be_held_up = self.sender.queue and not self._yields
        # If the link is the limit, connections would skip even more.
        if may_be_held_up and not self.pace.is_ahead and (now := self._loop.time()) >= self._scarce_until:
            self.sender.blame_for_skip(topic, now)
        self.conflator.offer(topic, frame, skipped)
        if at_once:
            self.send()

    def send_message(self, frame: Message) -> None:
        """Write a MESSAGE frame for the conflator."""
        self.write(frame, 1, at_once=False)

    def send_control(self, frame: Message) -> None:
        """Write any other frame for the conflator."""
        self.write(frame, 0, at_once=False)

    def _skip_outdated(self, queued_before: float) -> None:
        """Skip for `latest` the messages that were queued before that time, if newer ones follow them."""
        subscribers = [slot.subscriber for slot in self.admitted]
        if subscribers and all(subscriber.latest for subscriber in subscribers):
            skips = cache(lambda topic: bool(topic) and all(one.conflates(topic) for one in subscribers))
            self.sender.skip_outdated(queued_before, skips)

    @property
    def is_full(self) -> bool:
        """Whether further messages must be dropped. A full queue has room again when half of it is free."""
        queue, share = self.sender.queue, 2 if self._is_full else 1
        frames, size = share * len(queue), share * queue.size
        has_too_many = (frames - _MAX_FRAMES) * size > _KERNEL_BYTES * frames
        self._is_full = has_too_many or size >= _MAX_BYTES + _KERNEL_BYTES
        self._is_waited_for |= self._is_full
        return self._is_full

    def has_room_for_bundle(self, messages: int) -> bool:
        """Return whether to queue messages as one frame. A long queue of bundles would exceed the documented limit."""
        queue = self.sender.queue
        is_short = queue.published - queue.completed + messages <= _MAX_FRAMES or queue.size < _KERNEL_BYTES
        return is_short and not self.is_full

    def is_congested(self, weight: int) -> bool:
        """Return whether a message with `wait=True` must wait. A large one counts as several frames."""
        queue = self.sender.queue
        if self.is_full:
            return True
        if queue.size <= _MAX_RELIABLE_BYTES and len(queue) <= _MAX_RELIABLE_FRAMES:
            return False
        # The overdraft keeps a flood on another topic from starving this one.
        if queue.taken >= self._overdraft_since:
            self._overdraft, self._overdraft_since = 0, queue.frames
        if self._overdraft < _MAX_RELIABLE_FRAMES:
            self._overdraft += weight
            return False
        self._is_waited_for = True
        return True

    # -- sending

    def _send_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self.send)

    def send(self) -> None:
        """Send datagrams for as long as the members' windows and the socket have room."""
        self._is_scheduled = False
        if self._is_closed:
            return
        self._check_yielding()
        sender, now, taken = self.sender, self._loop.time(), self.sender.queue.taken
        # Asking the kernel about the link is not worth a system call for each small message.
        is_link_busy = self._is_loaded and self._sockets.is_busy
        self._resume_pace(now, is_link_busy=is_link_busy)
        self._idle_at = self._idle_at if is_link_busy else now
        self._is_queueing = now > self._idle_at + _QUEUEING_AFTER
        self._scarce_until = now + _SCARCE_FOR if self._is_queueing else self._scarce_until
        # While the feed yields, it floods nobody, and MOVE would wait behind the members' backlogs.
        if self._must_move and not (self._yields or self._sockets.current.is_blocked):
            # A switch would go on flooding the port of a former member for seconds, or for as long as it is stopped.
            self._move(int.from_bytes(os.urandom(4)))
        sender.is_current = sender.queue.age(now) < _CURRENT_FOR and not self.is_postponed
        sender.guards_tail = now < self._guarded_until
        sent = self._send_records(has_room=not self._yields and now >= self._moving_until)
        self._sent += 0 if self._yields else sent
        # Behind a full link, a message would only age in the queue. In the conflator, a newer one can replace it.
        is_backed_up = now < self._scarce_until and self._has_backlog
        self.conflator.set_paused(is_paused=self._yields or is_backed_up)
        # What others send while the feed waits for a member says nothing about the share that it could get.
        if not sender.queue or not (sent or is_link_busy or self._yields):
            self.pace.share.reset()
        is_heavy = sent > (sender.size if sender.queue else CONGESTED_BYTES)
        self._is_loaded = is_link_busy or (
            is_heavy and (self._sockets.current.is_blocked or self._sockets.is_busy)
        )
        if self.pace.is_too_slow and sender.queue:
            self.give_up(self._cause_of_delay)
        self.pace.suspend(self._loop.time(), sent, is_waiting=bool(sender.queue))
        # No event marks the end of a backlog, which reveals the connections' rates, or releases held messages.
        is_watching = bool(self.admitted if self._yields else self.conflator.held)
        if self._timer is None and (is_watching or sender.needs_ticks):
            ticks = 1 if is_watching else sender.ticks_to_sleep
            self._timer = self._loop.call_later(ticks * TICK, self._tick, ticks)
        if self._is_waited_for and sender.queue.taken > taken:
            self._is_waited_for = False
            self._on_room(self)

    def _send_records(self, *, has_room: bool) -> int:
        """Send what is due, and return its size.

        Records that leave together wake the members only once. So their number doubles whenever the link takes them
        at once. On a slower link, they would wait outside the queue, where `latest` cannot skip them.
        """
        sender, socket, sent = self.sender, self._sockets.current, 0
        records = iter(partial(sender.next_datagrams, has_room=has_room), None)
        while not socket.is_blocked and (batch := [*islice(records, self._batch_size)]):
            if sender.output:
                self._flush_output()  # Behind a burst, a key would wait at a slow port, or be dropped there.
            sent += (size := sum(map(len, batch)))
            if not socket.send(batch[0], sender.size, batch[1:], singly=self._is_contended):
                self._blocked_at = self._loop.time()
            if socket.is_blocked or (size > CONGESTED_BYTES and socket.is_busy):
                self._batch_size = 1
            elif size > self._batch_size * _LARGE_RECORD:
                self._batch_size = min(2 * self._batch_size, _MAX_BATCH)
        self.write_output()
        return sent

    @property
    def _has_backlog(self) -> bool:
        """Whether a new message would have to wait for earlier ones."""
        if self._sockets.current.is_blocked or self.sender.queue:
            return True
        # With less in its socket than a connection has, it would get a smaller share of the link.
        return self._sockets.backlog > max(_TCP_BURST, self.rate * _MAX_SOCKET_DELAY)

    def _resume_pace(self, now: float, *, is_link_busy: bool) -> None:
        if (
            self.pace.is_waiting
            and (is_link_busy or self._yields)
            and now >= self.pace.share.sampled_at + TICK
        ):
            if self._yields:
                self.pace.share.reset()
            self.pace.share.record(now, self._traffic(), self)
        # Until a connection has finished, they all do just what they would do without the feed.
        is_neutral = self._yields and self._yields_until == inf
        self.pace.resume(
            now,
            1 if is_neutral else len(self.slots),
            is_link_busy=is_link_busy or is_neutral,
            idle_at=self._sockets.current.idle_at,
        )

    def _move(self, group: int) -> None:
        """Change the multicast group, if all members can follow."""
        self._must_move = False
        if not self.slots or not all(can_move(slot.pipe) for slot in self.slots.values()):
            return
        with suppress(ResourceError):
            self._sockets.move(group)
            self._moving_until = self._loop.time() + _JOIN_TIME
            self.sender.move(self.sender.members, group)
            self._loop.call_at(self._moving_until, self._end_move)

    def _end_move(self) -> None:
        self._moving_until = -inf
        self.send()

    @property
    def _cause_of_delay(self) -> Failure:
        if self.pace.blames_event_loop:
            return Failure.LOOP_BLOCKED
        return Failure.LINK_SHARED if self.pace.is_outpaced else Failure.FEED_SLOW

    def give_up(self, failure: Failure) -> None:
        """Move all admitted members back to their connections."""
        for slot in (slots := self.admitted):
            slot.member.fail(failure)
            self.dismiss(slot)
        for slot in slots:
            slot.pipe.flush()  # The program may block the event loop before its next iteration.

    def _tick(self, ticks: int) -> None:
        timer, self._timer, now, sender = self._timer, None, self._loop.time(), self.sender
        due = now if timer is None else timer.when()
        if now > due + MAX_TIMER_DELAY and due < self._repaired_at + _LOSSY_FOR:
            # The next repairs would wait for the event loop too, whereas TCP's need only the kernel.
            self.give_up(Failure.LOOP_BLOCKED)
        self._is_contended &= now < self._contended_at + _CONTENDED_FOR
        is_link_busy = self._is_loaded and self._sockets.is_busy
        is_link_full = is_link_busy or now < self._blocked_at + _FULL_FOR
        for member in sender.lagging():
            if member.is_near_timeout:
                member.is_congested = is_link_full or self.slots[member].is_congested
        # Connections that skip messages would not have fallen behind.
        is_ahead = self.pace.is_ahead and not any(slot.subscriber.latest for slot in self.slots.values())
        is_urgent = self.is_leaving or (self.pace.is_recovering and self.pace.delay > 0)
        blame = _URGENT_BLAME if is_urgent else _AHEAD_BLAME if is_ahead else 1.0
        if self.is_postponed:
            # Ticks are then rare, so the whole feed would give up before a stopped member is dismissed.
            blame *= min(1 + (now - due) / TICK, _MAX_LATE_BLAME)
        if not any(member.has_joined for member in self.slots):
            self.pace.forgive()  # Subscribers that cannot answer an offer would not have read their connections either.
        can_send = not (self._sockets.current.is_blocked or self._yields)
        for member in sender.tick(ticks, blame=blame * can_send, is_link_busy=is_link_busy):
            if member in self.slots:
                self.dismiss(self.slots[member])
        if sender.queue.age(now) > (_QUEUEING_AFTER if now < self._scarce_until else _CATCH_UP_TIME):
            self._skip_outdated(now - _QUEUEING_AFTER)
        self.send()

    def close(self) -> None:
        """Move all members back to their connections, and close the socket."""
        self._is_closed = True
        self.conflator.release_all()
        self._sockets.close()
        if self._timer is not None:
            self._timer.cancel()
        for slot in list(self.slots.values()):
            self.dismiss(slot)
