"""A member's end of a feed. It does no I/O.

The owner passes in datagrams and the frames of the connection. Then it calls `take_frames` and `take_report`.

A record is acknowledged only once it is verified, so the publisher can still resend anything that a forged datagram has
corrupted. Memory is bounded whatever arrives: `MAX_AHEAD` datagrams, one incomplete frame, and the limits of the
merger.
"""

from __future__ import annotations

import struct
import sys
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from covey.errors import ProtocolError
from covey.transports.link import message_size
from covey.transports.zmtp.frames import Message

from ..feed_frames import decode_rest, new_decoder
from ..wire import HEAD, WITH_LONG_NUMBER, Kind, published_in
from . import tuning, wire
from .merger import Merger
from .wire import (
    ASK,
    DATAGRAM,
    EPOCH_SIZE,
    FIRST,
    HEARTBEAT,
    LAST,
    MAX_AHEAD,
    MAX_NUMBER,
    MAX_PIECES,
    PROBE,
    RECORD,
    Report,
    Status,
)

if TYPE_CHECKING:
    from .sealing import Opener

_HEADER: Final = DATAGRAM.size
_FLAGS_AT: Final = _HEADER - 1
_LOW_BYTES: Final = bytes(range(256)) * 2
"""The lowest bytes of consecutive datagram numbers. They are repeated, so that a slice can wrap around."""
_REPORT_STEP: Final = MAX_AHEAD // 4
"""A member that catches up reports after this many datagrams, even if it was not asked."""
_MAX_EPOCHS: Final = 4096
"""Maximum number of future epochs whose keys a member stores."""


class _Epoch(NamedTuple):
    name: bytes
    first: int
    """The number of its first datagram."""
    opener: Opener | None

    def open(self, number: int, record: bytes) -> bytes | memoryview | None:
        content = memoryview(record)[EPOCH_SIZE:]
        return content if self.opener is None else self.opener.open(number, content)


class FeedReceiver:
    """Reassembles and verifies the records of one feed.

    Args:
        offer: the OFFER frame.

    Attributes:
        window: the number of datagrams that fit into the socket buffer. The owner sets it.
        status: anything but OK means that it has given up on multicast, and is waiting for the rest of the feed.
        is_stopped: whether the membership has ended.

    Raises:
        ProtocolError, struct.error, IndexError, ValueError: here and in all methods, if the publisher sent an invalid
            frame.
    """

    def __init__(self, offer: bytes) -> None:
        self._size: int
        _, self.member, self.feed, self._size = wire.OFFER.unpack_from(offer)
        if not wire.MIN_DATAGRAM_SIZE <= self._size <= wire.MAX_DATAGRAM_SIZE:
            raise ProtocolError(f"a feed with datagrams of {self._size} bytes")
        self.window = 0
        self.status = Status.OK
        self.is_stopped = False
        self.is_listening = True
        """Whether it still accepts datagrams."""
        self._topics: set[bytes] = set()
        """Up to two of the topics that arrived by multicast."""
        self._prefix = b"\0"
        """The prefix of the most recent topic's frames."""
        self._merger = Merger(self.member)
        self._decoder = new_decoder()
        self._split_size = 0
        """The size of the last frame that took several records. The next one is probably similar."""
        self._epochs: deque[_Epoch] = deque()
        """The current epoch, followed by future ones."""
        self._stored: dict[int, bytes] = {}
        """Datagrams that arrived out of order."""
        self._pieces: list[bytes] = []
        self._records: deque[tuple[int, int, bytes]] = deque()
        """Complete records that are not opened yet, each with its first number and the one after its last."""
        self._received = 0
        """The number of the first datagram that is not verified; 0 until the first KEY."""
        self._next = 0
        """The number of the first that is not in `_pieces`; 0 until the first KEY."""
        self._heard = 0
        """The number after the last that was seen."""
        self._gaps: list[tuple[int, int]] = []
        self._ack_mark = 0
        """The publisher has asked for a report of the datagrams before this number."""
        self._reported = 0
        """The value of `_received` in the last report."""
        self._completed = 0
        """The number of the feed's messages up to the last frame that has arrived."""
        self._published = 0
        """The number of its messages that are known to exist."""
        self._report_due: Status | None = Status.OK

    @property
    def heard(self) -> int:
        """The number after the highest one that has arrived by multicast."""
        return self._heard

    @property
    def is_in_record(self) -> bool:
        """Whether a record has been partly received."""
        return bool(self._pieces)

    @property
    def is_receiving(self) -> bool:
        """Whether more of a message is on its way, so that `latest` may wait for it.

        A larger message may have to wait for the slowest member, which would thus set this one's pace.
        """
        fits = self._split_size <= self.window * self._size
        return self.is_in_record or (fits and not self._decoder.is_between_messages)

    @property
    def exceeds_window(self) -> bool:
        """Whether the last large message did not fit into the window."""
        return self._split_size > self.window * self._size

    @property
    def waiting(self) -> list[Message]:
        """The frames that have arrived but are waiting for earlier ones."""
        return self._merger.waiting

    @property
    def sole_topic(self) -> bytes:
        """The topic of all messages that arrived by multicast; empty if there were several topics, or none."""
        return next(iter(self._topics)) if len(self._topics) == 1 else b""

    def leave(self, status: Status) -> None:
        """Give up on multicast, and ask for the rest of the feed."""
        if self.is_listening:
            self.stop_listening()
            self.status = status
            self._report_due = status

    def stop_listening(self) -> None:
        """Discard all unverified data, because the publisher will send the rest of the feed."""
        # The unverified data shows how many messages are missing, which matters if the rest never arrives.
        if self.is_listening and self._next:
            self._published = self._completed + self.count_missing()
        self.is_listening = False
        self._report_due = None
        self._stored = {}
        self._pieces = []
        self._gaps = []
        self._records.clear()
        self._decoder = new_decoder()

    # -- the connection

    def receive_frame(self, frame: Message) -> None:
        """Handle a frame from the connection."""
        head = frame if isinstance(frame, bytes) else frame[0]
        kind = head[0]
        if kind == Kind.REPAIR:
            self._handle_repair(head)
        elif kind == Kind.KEY:
            self._handle_key(head)
        elif kind == Kind.POLL:
            if self.is_listening:
                self._report_due = Status.POLLED
        elif kind == Kind.MUTE:
            self.stop_listening()
        elif kind == Kind.REST:
            self._handle_rest(frame)
        elif kind == Kind.STOP:
            self._handle_stop()
        else:
            self._merger.add_direct(frame)
            if self._merger.direct_bytes > tuning.MAX_MERGING_BYTES:
                self.leave(Status.OVERFLOW)

    def _handle_stop(self) -> None:
        self.stop_listening()
        self.is_stopped = True
        if self._merger.waiting:
            raise ProtocolError("a feed ended while frames were waiting for it")

    def _handle_repair(self, frame: bytes) -> None:
        if self._next:
            for at in range(1, len(frame), self._size):
                _, number, _ = DATAGRAM.unpack_from(frame, at)
                self._store(number, frame[at : at + self._size])

    def _handle_key(self, frame: bytes) -> None:
        (_, epoch, first, completed) = wire.KEY.unpack_from(frame)
        keys = frame[wire.KEY.size :]
        if not self.is_listening:
            return
        if len(self._epochs) >= _MAX_EPOCHS or not first:
            raise ProtocolError("a feed has too many keys, or an invalid one")
        opener = None
        if keys:
            from .sealing import Opener

            opener = Opener(keys)
        self._epochs.append(_Epoch(epoch, first, opener))
        if not self._next:
            self._start(first, completed)

    def _start(self, first: int, completed: int) -> None:
        """Begin at a datagram. Later ones may have overtaken the key."""
        self._received = first
        self._next = first
        self._reported = first
        self._completed = completed
        self._published = completed
        early = self._stored
        self._stored = {}
        if not self._heard:
            return
        # Gaps are not recorded before the start, so the early datagrams are handled again to find them.
        heard = self._heard
        self._heard = first
        for number in sorted(early):
            self._receive_datagram(early[number])
        if heard <= first + MAX_AHEAD:
            self._note_sent(heard, heard)

    def _handle_rest(self, rest: Message) -> None:
        self._open_records()
        self.stop_listening()
        first, frames = decode_rest(rest)
        if first > self._merger.fed:
            raise ProtocolError("the rest of a feed has a gap")
        # The rest begins after the last report that the publisher has read, so some frames may have arrived already.
        frames = frames[self._merger.fed - first :]
        self._completed += sum(map(_messages_in, frames))
        self._merger.add_fed(frames)

    # -- datagrams

    def receive_datagrams(self, data: bytes, size: int = 0) -> None:
        """Handle one datagram, or several of `size` bytes each, of which the last may be shorter."""
        if not size or size >= len(data):
            self._receive_datagram(data)
        elif not self._receive_record(data, size):
            for at in range(0, len(data), size):
                self._receive_datagram(data[at : at + size])

    def _receive_record(self, data: bytes, size: int) -> bool:
        """Fast path for a batch of datagrams that is exactly the next record. Return whether it applied."""
        first = self._next
        full = (len(data) - 1) // size
        last_at = full * size
        low = first & 255
        if size != self._size:
            return False
        if first != self._heard or self._pieces:  # A gap or a partial record comes before it.
            return False
        if full >= MAX_PIECES or len(data) - last_at <= _HEADER:
            return False
        if not self._has_room(first + full):
            return False
        feed, number, flags = DATAGRAM.unpack_from(data, last_at)
        if feed != self.feed or number != first + full:
            return False
        if data[_FLAGS_AT] != FIRST or flags & ~ASK != LAST:
            return False
        # The low bytes of their numbers show whether the datagrams before the last one are in order.
        if data[_FLAGS_AT - 1 : last_at : size] != _LOW_BYTES[low : low + full]:
            return False
        end = number + 1
        self._next = end
        self._heard = end
        if flags & ASK:
            self._ask(end)
        cut_pieces = wire.slicer(size, full + 1, _HEADER)
        self._records.append((first, end, b"".join(cut_pieces(memoryview(data)))))
        self._open_records()
        return True

    def _has_room(self, number: int) -> bool:
        return self.is_listening and 0 < self._next <= number < self._received + MAX_AHEAD

    def _receive_datagram(self, datagram: bytes) -> None:
        if not (_HEADER < len(datagram) <= self._size and self.is_listening):
            return
        feed, number, flags = DATAGRAM.unpack_from(datagram)
        # Before the first KEY, it is not known how far the feed has got.
        max_number = self._received + MAX_AHEAD if self._next else MAX_NUMBER
        if feed != self.feed or number > max_number:
            return
        if not self._heard:
            # Only a full-sized datagram shows that data can arrive. On a full link, a probe would come much later.
            if len(datagram) == self._size:
                self._heard = self._next or number
                self._report_due = self._report_due or Status.OK
        elif flags & HEARTBEAT:
            self._handle_heartbeat(number, datagram)
        elif not flags & PROBE:
            self._note_sent(number, number + 1)
            if flags & ASK:
                self._ask(number + 1)
            self._store(number, datagram)

    def _handle_heartbeat(self, number: int, datagram: bytes) -> None:
        end = _HEADER + wire.HEARTBEAT_BODY.size
        if len(datagram) < end:
            return
        ack_mark, published, epoch = wire.HEARTBEAT_BODY.unpack_from(datagram, _HEADER)
        self._note_sent(number, number)
        self._ask(min(ack_mark, number))
        if not self._epochs or published <= self._published:
            return
        current_epoch, _, opener = self._epochs[-1]
        if epoch != current_epoch:
            return  # A heartbeat is proved with the keys of its own epoch.
        if opener is None or opener.is_count_proven(published, datagram[end:]):
            self._published = published

    def _note_sent(self, number: int, end: int) -> None:
        """Note that the datagrams before `end` were sent. Any that are missing before `number` count as lost."""
        if number > self._heard and self._next:
            self._gaps.append((self._heard, number - self._heard))
        if end > self._heard:
            self._heard = end

    def _ask(self, number: int) -> None:
        if number > self._ack_mark:
            self._ack_mark = number
            self._report_due = self._report_due or Status.OK

    def _store(self, number: int, datagram: bytes) -> None:
        stored = self._stored
        if not self._next:
            stored[number] = datagram
            if len(stored) > MAX_AHEAD:
                stored.clear()  # They may precede this member's start. If not, they are repaired.
        elif not self._has_room(number):
            return
        elif number > self._next:
            stored.setdefault(number, datagram)
        else:
            stored.pop(number, None)
            self._append(datagram)
            while self._stored and (following := self._stored.pop(self._next, None)) is not None:
                self._append(following)

    def _append(self, datagram: bytes) -> None:
        pieces = self._pieces
        flags = datagram[_FLAGS_AT]
        # The publisher marks exactly the first piece of each record, and no record exceeds `MAX_PIECES`.
        expected_flag = 0 if pieces else FIRST
        if flags & FIRST != expected_flag or len(pieces) >= MAX_PIECES:
            self.leave(Status.FORGED)
            return
        pieces.append(datagram[_HEADER:])
        self._next += 1
        if flags & LAST:
            self._records.append((self._next - len(pieces), self._next, b"".join(pieces)))
            pieces.clear()
            self._open_records()  # The data is still in the CPU's cache.

    # -- results

    def take_frames(self) -> list[Message]:
        """Return the frames of both streams that are ready, in order."""
        self._open_records()
        frames = self._merger.ready
        self._merger.ready = []
        return frames

    def _open_records(self) -> None:
        records = self._records
        while records and self._merger.fed_bytes < tuning.MAX_MERGING_BYTES:
            first, end, record = records[0]
            if (epoch := self._epoch_of(first, record)) is None:
                return  # Its KEY travels on the connection, and so may arrive later.
            records.popleft()
            content = epoch.open(first, record)
            if content is None or (frames := self._decode(content)) is None:
                self.leave(Status.FORGED)
                return
            self._received = end
            if len(self._topics) < 2:
                self._note_topics(frames)
            self._merger.add_fed(frames)

    def _note_topics(self, frames: list[Message]) -> None:
        for frame in frames:
            head = frame if isinstance(frame, bytes) else frame[0]
            if head.startswith(self._prefix):
                continue  # This saves decoding the frames of a known topic.
            topic, count = published_in(frame)
            if count and len(self._topics) < 2:
                self._topics.add(topic)
                self._prefix = head[: HEAD.size + len(topic)]

    def _epoch_of(self, first: int, record: bytes) -> _Epoch | None:
        """Discard the epochs before a record, and return the record's epoch if it has been announced."""
        epochs = self._epochs
        while len(epochs) > 1 and epochs[1].first <= first:
            epochs.popleft()
        return epochs[0] if record.startswith(epochs[0].name) else None

    def _decode(self, content: bytes | memoryview) -> list[Message] | None:
        frames: list[Message] = []
        is_continued = not self._decoder.is_between_messages
        try:
            completed, waiting = RECORD.unpack_from(content)
            self._decoder.feed(memoryview(content)[RECORD.size :], frames, sys.maxsize)
        except (ProtocolError, struct.error):
            return None
        if frames and is_continued:
            self._split_size = message_size(frames[0])
        self._completed = completed
        self._published = max(self._published, completed + waiting)
        return frames

    @property
    def has_report(self) -> bool:
        """Whether a report is due."""
        if self._report_due is not None:
            return True
        if not self.is_listening:
            return False
        if self._gaps:
            return True
        has_reached_mark = self._reported < self._ack_mark <= self._received
        return has_reached_mark or self._received - self._reported >= _REPORT_STEP

    def take_report(self) -> bytes | None:
        """Return a REPORT frame if one is due."""
        if not self.has_report:
            return None
        status = self._report_due
        received = self._received
        gaps = self._gaps
        self._gaps = []
        self._report_due = None
        self._reported = received
        return Report(self.member, status or Status.OK, received, self._heard, self.window, gaps).encode()

    def count_missing(self) -> int:
        """Return how many messages are known to be published, but have not arrived. Call it once the feed is down."""
        if self.is_stopped or not self._next:
            return 0
        published = self._published
        for first, record in self._unopened_records():
            epoch = self._epoch_of(first, record)
            if epoch is None:
                continue
            with suppress(struct.error):  # A forged record has no content.
                completed, waiting = RECORD.unpack_from(epoch.open(first, record) or b"")
                published = max(published, completed + waiting)
        # Datagrams that could not be verified stand for at least one message.
        has_unverified = self.is_listening and self._heard > self._received
        return max(published - self._completed, 1 if has_unverified else 0)

    def _unopened_records(self) -> list[tuple[int, bytes]]:
        """Return the complete records, including those behind a gap."""
        records = [(first, record) for first, _, record in self._records]
        first = 0
        pieces = list[bytes]()
        for number, datagram in sorted(self._stored.items()):
            if datagram[_FLAGS_AT] & FIRST:
                first = number
                pieces = []
            if number == first + len(pieces):
                pieces.append(datagram[_HEADER:])
                if datagram[_FLAGS_AT] & LAST:
                    records.append((first, b"".join(pieces)))
        return records


def _messages_in(frame: Message) -> int:
    """Return how many messages a frame of a feed carries or reports as missed."""
    if isinstance(frame, bytes) and frame[0] == Kind.MISSED:
        count: int = WITH_LONG_NUMBER.unpack_from(frame)[1]
        return count
    return published_in(frame)[1]
