"""The publisher's end of a feed. It does no I/O.

After each call, the owner must write `output` to the receivers' connections, poll those in `silent`, send what
`next_datagrams` returns, and `dismiss` the receivers that have a `failure`. While `needs_ticks`, it calls `tick` after
`ticks_to_sleep`.

Frames are sealed only when they are sent. So a receiver that was dismissed cannot read what was still queued, and one
that was admitted cannot read what was queued before.
"""

from bisect import bisect_right
from collections import deque
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, NamedTuple

from ..log.frames import Frame, Key, ReceiverReport, Repair
from . import tuning, wire
from .remote_receiver import RemoteReceiver
from .send_queue import FeedFrame, SendQueue
from .wire import ASK, DATAGRAM, EPOCH_SIZE, FIRST, HEARTBEAT, LAST, MAX_PIECES, MAX_WINDOW, PROBE

if TYPE_CHECKING:
    from .sealing import Sealer

_MIN_CUT_RECORD = MAX_PIECES * 3 // 4
"""The fewest datagrams to which a record is cut in order to fit into the window. Each record costs a system call and a
proof, so for a smaller one the sender waits for more room."""
_SPARE_DATAGRAMS = 3
"""Added to the estimated length of a record, for rounding, headers and the proof."""
_MAX_EPOCH = 0xFFFF
"""An epoch is named by two bytes, which wrap around."""
_MAX_FRAMING = 18
"""Bytes that ZMTP adds to a frame of two parts."""
_HEADER_ENDS = [bytes((low, 0)) for low in range(256)] * 2
"""The lowest byte of the number, and the flags, of consecutive datagrams in the middle of a record."""


class _Record(NamedTuple):
    first: int
    end: int
    datagrams: bytes
    frames: list[FeedFrame]
    """The frames that end in this record."""


_FIRST_OF = attrgetter("first")
_END_OF = attrgetter("end")
_NUMBER_OF = itemgetter(0)


class FeedSender:
    """Packs frames into datagrams, and holds them until all receivers have acknowledged them.

    Args:
        feed: a random number that identifies the feed.
        size: bytes in a full datagram.
        sealer: None in an open mesh.

    Attributes:
        receivers: all receivers, including those that have only received an offer.
        queue: the frames that have not been sent yet.
        output: frames for the receivers' connections, in order.
        silent: the receivers that have reported nothing new for so long that they must be polled.
        is_current: set by the owner while frames hardly wait. The sender then requests reports less often.
    """

    def __init__(self, feed: int, size: int, sealer: Sealer | None) -> None:
        self.feed = feed
        self.size = size
        self._sealer = sealer
        self.receivers: list[RemoteReceiver] = []
        self.queue = SendQueue()
        self.output: deque[tuple[RemoteReceiver, Frame]] = deque()
        self.silent: deque[RemoteReceiver] = deque()
        self._started: list[RemoteReceiver] = []
        self._waiting: deque[RemoteReceiver] = deque()
        """Receivers that are admitted but not started."""
        self._held: list[_Record] = []
        self._fastest: list[tuple[int, int]] = []
        """The progress of the fastest receiver: its values of `received`, each with the tick of its report."""
        self._answered = 0
        """The highest `received` in any report. A report of a gap may come long before the others answer a request."""
        self._marks = [1]
        """The datagram numbers up to which reports were requested, beginning with the last that all receivers have
        acknowledged. The numbers are distinct, and no receiver is over `MAX_AHEAD` datagrams behind, so the list is
        short."""
        self._asked = 1
        """The last entry of `_marks` that has been sent in a datagram."""
        self._full: set[RemoteReceiver] = set()
        """The receivers whose reports the next record is waiting for."""
        self._wanted_end = 0
        """The `limit` that the receivers in `_full` must reach before the next record is sent."""
        self._epoch = bytes(EPOCH_SIZE)
        self._next = 1
        """The number of the next datagram."""
        self._announced = 1
        """The value of `_next` at the last heartbeat or request for reports."""
        self._sent_at_tick = 1
        """The value of `_next` at the last tick."""
        self._asked_at_tick = 1
        """The value of `_asked` at the last tick."""
        self._limit = 0
        """The datagram number up to which all started receivers have room."""
        self._window = 0
        self._ask_until = 0
        """The frame number up to which `request_reports` wants reports."""
        self._ticks = 0
        self._idle_ticks = 0
        self._ask_at = 0
        """The tick at which the next request for reports is due."""
        self._key_ticks = 0
        self._key_end = 0
        """The tick and the datagram number at which the epoch ends. Setting `_key_end` to 0 ends it early."""
        self._wants_heartbeat = False
        self._wants_probe = False
        self._has_new_reports = False
        self.is_current = False

    # -- receivers

    def add(self, receiver: RemoteReceiver) -> None:
        """Add a subscriber that was asked to join the group. It gets no frames of the feed until `admit`."""
        self.receivers.append(receiver)

    def admit(self, receiver: RemoteReceiver) -> None:
        """Admit a receiver: it receives all frames that are added to `queue` from now on."""
        receiver.first_frame = self.queue.added
        self._waiting.append(receiver)

    def dismiss(self, receiver: RemoteReceiver) -> None:
        """Remove a receiver."""
        self.receivers.remove(receiver)
        self._full.discard(receiver)
        if receiver.is_started:
            self._started.remove(receiver)
            # End the epoch, so that the dismissed receiver's keys cannot open later records.
            self._key_end = 0
        elif receiver.first_frame is not None:
            self._waiting.remove(receiver)
        # If no receiver has started, nobody will get the frames before `_newcomer_frame`, where the next waiting
        # receiver starts, so discard them.
        if not self._started:
            self.queue.discard(self._newcomer_frame)
        self._release()

    @property
    def _newcomer_frame(self) -> int:
        """The number of the next frame at which a receiver starts, or else the end of the queue."""
        first = self._waiting[0].first_frame if self._waiting else None
        return self.queue.added if first is None else first

    def first_unreported(self, receiver: RemoteReceiver) -> FeedFrame | None:
        """Return the first frame that an admitted receiver has not reported, whether it was sent or not."""
        assert receiver.first_frame is not None
        first = receiver.first_frame
        held = islice(self._held, bisect_right(self._held, receiver.received, key=_END_OF), None)
        frames = chain(chain.from_iterable(record.frames for record in held), self.queue)
        return next((frame for frame in frames if frame.number >= first), None)

    def handle_report(self, receiver: RemoteReceiver, report: ReceiverReport) -> bool:
        """Retransmit what a receiver is missing, and return whether the next record was waiting only for this report.

        Acknowledged records are released later, once per round of reports.
        """
        self._has_new_reports = True
        if not receiver.handle_complete(report, self._next):
            had_joined = receiver.has_joined
            for begin, end in receiver.handle_report(report, self._next):
                self._repair(receiver, begin, end)
            if not had_joined and not receiver.is_reached:
                # The receiver has just joined the group, so a probe can show whether multicast reaches it.
                self._wants_probe = True
        is_receiving = receiver.is_started and receiver.failure is None
        if is_receiving and report.received > self._answered:
            self._answered = report.received
            self._fastest.append((report.received, self._ticks))
        if receiver not in self._full or receiver.limit < self._wanted_end:
            return False
        self._full.remove(receiver)
        return not self._full

    def _lag_of(self, receiver: RemoteReceiver) -> int:
        """Return the ticks since another receiver first reported more than this one."""
        if not receiver.is_started:
            return 0
        # A receiver cannot verify anything while its key waits behind a backlog, so judge it by what it has heard.
        progress = receiver.heard if receiver.awaits_backlog else receiver.received
        index = bisect_right(self._fastest, progress, key=_NUMBER_OF)
        if index == len(self._fastest):
            return 0
        _, reported_at = self._fastest[index]
        return self._ticks - reported_at

    def _repair(self, receiver: RemoteReceiver, begin: int, end: int) -> None:
        held = self._held
        size = self.size
        first_index = bisect_right(held, begin, key=_END_OF)
        end_index = bisect_right(held, end - 1, key=_FIRST_OF)
        for record in held[first_index:end_index]:
            skipped = max(0, begin - record.first)
            missing = record.datagrams[skipped * size : (end - record.first) * size]
            self.output.append((receiver, Repair(missing)))

    def _release(self) -> None:
        """Drop the records that all receivers have, and recompute how much more they can take."""
        started = self._started
        self._has_new_reports = False
        received = min([receiver.received for receiver in started], default=self._next)
        del self._held[: bisect_right(self._held, received, key=_END_OF)]
        del self._fastest[: bisect_right(self._fastest, received, key=_NUMBER_OF)]
        del self._marks[: bisect_right(self._marks, received) - 1]
        self._limit = min([receiver.limit for receiver in started], default=self._next + MAX_WINDOW)
        self._window = min([receiver.window for receiver in started], default=MAX_WINDOW)

    # -- reports

    def request_reports(self) -> None:
        """Have receivers report the frames queued so far as soon as they get them."""
        self._ask_until = self.queue.added
        if not self.queue and self._ack_mark < self._next:
            self._ask_by_heartbeat()

    @property
    def _ack_mark(self) -> int:
        return self._marks[-1]

    def _ask_by_heartbeat(self) -> None:
        self._marks.append(self._next)

    @property
    def is_reported(self) -> bool:
        """Whether all receivers have all frames."""
        return not (self.queue or self._held)

    @property
    def is_at_rest(self) -> bool:
        """Whether the sender has no probe or record to send now: the queue is empty, or reports are still missing."""
        if self._wants_probe:
            return False
        return bool(self._full) or not self.queue

    # -- datagrams

    def next_datagrams(self, *, has_room: bool = True) -> bytes | None:
        """Return the next datagrams to send, or None. All but the last have `size` bytes.

        Without `has_room`, only probes and heartbeats are returned.
        """
        if self._has_new_reports:
            self._release()
        if self._wants_probe:
            self._wants_probe = False
            return DATAGRAM.pack(self.feed, self._next, PROBE).ljust(self.size, b"\0")
        if self._asked < self._ack_mark:
            # Send the request for reports first. On a full link, data would put it off indefinitely.
            return self._heartbeat()
        if self.queue and has_room:
            has_newcomer = self._waiting and self._waiting[0].first_frame == self.queue.taken
            if self._next >= self._key_end or has_newcomer:
                self._start_epoch()
            end = self._record_end
            if end <= self._limit:
                return self._next_record(end - self._next)
            self._wait_for_room(end)
        if self._wants_heartbeat:
            return self._heartbeat()
        return None

    def _wait_for_room(self, end: int) -> None:
        """Wait for the reports that make room for the datagrams before `end`, and request them if necessary."""
        self._full = self._receivers_without_room()
        self._wanted_end = end
        has_unasked_datagrams = self._ack_mark < self._next
        will_answers_make_room = self._ack_mark + self._window >= end
        if has_unasked_datagrams and not will_answers_make_room:
            self._ask_by_heartbeat()

    @property
    def _record_end(self) -> int:
        """The number after the last datagram that the next record may need."""
        queue = self.queue
        remaining = max(0, queue.size - queue.offset) + _MAX_FRAMING * len(queue)
        end = self._next + min(MAX_PIECES, remaining // self.size + _SPARE_DATAGRAMS)
        # Shorten the record to fit into the window. A small record in flight would otherwise leave half of the smallest
        # window unused.
        if self._next + _MIN_CUT_RECORD <= self._limit < end:
            return self._limit
        return end

    def _is_request_due(self, completed: list[FeedFrame]) -> bool:
        """Return whether the newest record, in which these frames end, must ask for reports.

        Asking only once per window is cheapest, but leaves the link idle meanwhile.
        """
        window = self._window
        unasked = self._next - self._marks[-1]
        # With more than a window queued, ask only when the next record would no longer fit.
        if self.is_current and self.queue.size > window * self.size:
            return unasked > window - MAX_PIECES
        if completed and completed[-1].size > tuning.LONG_FRAME_WINDOWS * window * self.size:
            return True  # Ask after a long frame, so that the next one starts with a whole window.
        step = min(window * 3 // 4, window - MAX_PIECES) if self.is_current else window // 2
        return unasked >= step or self._ticks >= self._ask_at

    def _receivers_without_room(self) -> set[RemoteReceiver]:
        end = self._record_end
        return {receiver for receiver in self._started if receiver.limit < end}

    def _start_epoch(self) -> None:
        """Start the receivers whose first frame is next, and rotate the keys."""
        started = self._started
        while self._waiting and self._waiting[0].first_frame == self.queue.taken:
            newcomer = self._waiting.popleft()
            newcomer.start(self._next)
            started.append(newcomer)
        self._epoch = ((int.from_bytes(self._epoch) + 1) & _MAX_EPOCH).to_bytes(EPOCH_SIZE)
        self._key_end = self._next + tuning.KEY_DATAGRAMS
        self._key_ticks = self._ticks + tuning.KEY_TICKS
        keys = [b""] * len(started) if self._sealer is None else self._sealer.rotate(len(started))
        for receiver, receiver_keys in zip(started, keys, strict=True):
            self.output.append((receiver, Key(self._epoch, self._next, receiver_keys)))
        self._release()

    def _next_record(self, pieces: int) -> bytes:
        queue = self.queue
        sealer = self._sealer
        first = self._next
        taken = self.queue.taken
        piece = self.size - DATAGRAM.size
        room = pieces * piece - EPOCH_SIZE
        if sealer is not None:
            room -= sealer.overhead
        # The record ends before a newcomer's first frame, which begins a new epoch.
        parts, completed = queue.take(room, self._newcomer_frame)
        content = b"".join(parts)
        if sealer is None:
            record = self._epoch + content
        else:
            record = sealer.seal(first, content, self._epoch)
            if sealer.wants_rotation:
                self._key_end = 0
        self._next = first + (len(record) + piece - 1) // piece
        flags = LAST
        ends_requested_frame = taken < self._ask_until and bool(completed)
        if ends_requested_frame or self._is_request_due(completed):
            # No heartbeat needs to follow this record, because a missing report reveals that its end was lost.
            flags |= ASK
            self._announced = self._next
            self._asked = self._next
            self._marks.append(self._next)
            self._ask_at = self._ticks + tuning.REPORT_TICKS
        datagrams = _split(self.feed, first, record, piece, flags)
        self._held.append(_Record(first, self._next, datagrams, completed))
        return datagrams

    def _heartbeat(self) -> bytes:
        self._wants_heartbeat = False
        self._announced = self._next
        self._asked = self._ack_mark
        return DATAGRAM.pack(self.feed, self._next, HEARTBEAT) + wire.ACK_MARK.pack(self._ack_mark)

    # -- time

    @property
    def needs_ticks(self) -> bool:
        """Whether anything is outstanding."""
        if self._held or self.queue:
            return True
        return any(receiver.has_joined and not receiver.is_reached for receiver in self.receivers)

    def lagging(self) -> list[RemoteReceiver]:
        """Return the receivers whose timeouts are running."""
        ack_mark = self._ack_mark
        return [
            receiver
            for receiver in self.receivers
            if receiver.received < ack_mark or receiver.delaying_ticks or not receiver.is_reached
        ]

    @property
    def ticks_to_sleep(self) -> int:
        """The number of ticks until `tick` must be called again. A steady stream without losses needs few ticks."""
        return 1 if self.queue or self.lagging() else tuning.TAIL_TICKS

    def tick(
        self, elapsed: int = 1, *, can_send: bool = True, is_link_busy: bool = False
    ) -> list[RemoteReceiver]:
        """Advance all timeouts, and return the receivers that have failed.

        Args:
            elapsed: the ticks since the last call.
            can_send: whether the feed would send if all receivers had room. If not, no receiver counts as delaying it.
            is_link_busy: whether datagrams are waiting for the link, so that no receiver can have heard them.
        """
        if self._has_new_reports:
            self._release()
        self._ticks += elapsed
        if self._ticks >= self._key_ticks:
            self._key_end = 0
        delaying = self._delaying_others(is_link_busy=is_link_busy) if can_send else set()
        lagging = self.lagging()
        for receiver in lagging:
            if not self.queue:
                receiver.delaying_ticks = 0
            # A receiver that has answered all requests up to the last tick is charged only one tick, however much time
            # has passed since.
            waited = elapsed if receiver.heard < self._asked_at_tick else 1
            lag = self._lag_of(receiver)
            delayed = waited if receiver in delaying else 0
            if receiver.tick(self._ack_mark, lag=lag, delayed_others=delayed, is_link_busy=is_link_busy):
                self.silent.append(receiver)
            if receiver.needs_probe:
                self._wants_probe = True
            if receiver.is_overdue and self._ticks % 2 == 0:
                self._wants_heartbeat = True  # This repeats the request, which may have been lost.
        self._asked_at_tick = self._asked
        self._check_idle(elapsed)
        return [receiver for receiver in lagging if receiver.failure is not None]

    def _check_idle(self, elapsed: int) -> None:
        """Send a heartbeat after the last datagrams, and eventually request reports for them."""
        if self._next == self._sent_at_tick:
            self._idle_ticks += elapsed
        else:
            self._idle_ticks = 0
        self._sent_at_tick = self._next
        if self._idle_ticks < tuning.TAIL_TICKS:
            return
        if self._ticks >= self._ask_at and self._ack_mark < self._next:
            self._ask_by_heartbeat()
            self._ask_at = self._ticks + tuning.REPORT_TICKS
        elif self._announced < self._next:
            self._wants_heartbeat = True

    def _delaying_others(self, *, is_link_busy: bool) -> set[RemoteReceiver]:
        """Return the receivers that have no room for the next record, if any other has.

        On a busy link, a receiver counts only if it owes a report that another one has sent. Waiting for it then costs
        the feed its share of the link.
        """
        full = self._receivers_without_room() if self.queue else set()
        if len(full) == len(self._started):
            return set()  # All receivers lack room, so none of them delays another.
        if not is_link_busy:
            return set(full)
        # Compare with what receivers have reported, not with their starting numbers. A receiver that has just started
        # has not heard the datagrams before its first one.
        answered = bisect_right(self._marks, self._answered)
        level = self._marks[answered - 1] if answered else 0
        return {receiver for receiver in full if receiver.heard < level or not receiver.is_reached}


def _split(feed: int, first: int, record: bytes, piece: int, last_flags: int) -> bytes:
    """Return the datagrams of a record, joined."""
    pack = DATAGRAM.pack
    if len(record) <= piece:
        return pack(feed, first, FIRST | last_flags) + record
    count = (len(record) + piece - 1) // piece
    # Packing each header would cost more than copying the datagram's data. The headers differ only in their last two
    # bytes, except that the datagram number may carry once into its higher bytes. So each datagram is joined from three
    # parts: the shared start of the header, its own last two bytes, and its piece of the record.
    head = pack(feed, first, FIRST)
    last = pack(feed, first + count - 1, last_flags)
    low = first & 255
    before_carry = min(count, 256 - low)
    parts: list[bytes | memoryview] = [head[:-2]] * (3 * before_carry)
    parts += [last[:-2]] * (3 * (count - before_carry))
    parts[1::3] = head[-2:], *_HEADER_ENDS[low + 1 : low + count - 1], last[-2:]
    parts[2::3] = wire.slicer(piece, count)(memoryview(record))
    return b"".join(parts)
