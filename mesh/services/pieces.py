"""Sends large messages in pieces, so that small ones can pass them. No I/O.

::

    messages ──► Splitter ── pieces, as its Window allows ──► Joiner ──► messages
                    ▲                                           │
                    └────────────── acknowledgements ───────────┘

A message that bypasses the splitter waits only for the pieces in flight.
"""

from bisect import insort
from collections import OrderedDict, deque
from io import BytesIO
from operator import attrgetter
from typing import TypeAlias

from covey.errors import ProtocolError

from ..headers import MAX_FRAME_SIZE
from ..window import Window
from .messages import Piece

_MAX_PIECE_SIZE = 512 << 10
_PIECES_PER_WINDOW = 4
_FAST_ROUND_TRIP = 0.02
"""If a round trip takes at least this many seconds, messages are always cut into pieces, because the window adapts only
through their acknowledgements."""
_MAX_UNFINISHED = 2 * MAX_FRAME_SIZE
"""Bytes of incomplete messages that a receiver holds for one peer."""
_OVERHEAD = 1024
"""Bytes that each incomplete message counts in addition to its data."""

Lane: TypeAlias = tuple[int, bool]
"""The number of a call, and whether the messages come from its provider. The messages of a lane stay in order."""


def request_lane(number: int) -> Lane:
    """Return the `Lane` of a call's request: the key of the queue in which its pieces stay in order."""
    return number, False


def reply_lane(number: int) -> Lane:
    """Return the lane of what a provider sends for a call."""
    return number, True


class _Transfer:
    """A message in a lane, of which `offset` bytes have been sent."""

    __slots__ = ("data", "head", "lane", "offset", "size")

    def __init__(self, lane: Lane, head: bytes, data: bytes) -> None:
        self.lane = lane
        self.head = head
        self.data = data
        self.size = len(data)
        self.offset = 0


class Splitter:
    """Cuts the messages for one peer into pieces.

    The oldest message and the smallest one take turns. If all messages took turns, those of equal size would all finish
    last.

    Attributes:
        lanes: the unsent messages; the lane whose first message has waited longest comes first.
        queued: the bytes of their data.
    """

    def __init__(self) -> None:
        self.window = Window()
        self.lanes: OrderedDict[Lane, deque[_Transfer]] = OrderedDict()
        self.queued = 0
        self._by_size: list[_Transfer] = []
        """The first message of each lane."""
        self._unfinished = 0
        """The bytes that the partly sent messages will occupy at the receiver, which `_MAX_UNFINISHED` limits."""
        self._bypassed = 0
        """Bytes that were sent whole since the last piece, whose acknowledgement will cover them."""
        self._serial = 0

    @property
    def is_busy(self) -> bool:
        """Whether the peer has yet to acknowledge some messages."""
        return bool(self.lanes or self.window.in_flight)

    @property
    def _piece_size(self) -> int:
        return min(self.window.size // _PIECES_PER_WINDOW, _MAX_PIECE_SIZE)

    def try_bypass(self, size: int) -> bool:
        """Count a message as sent whole and unacknowledged; return False if it must be queued instead.

        The messages that bypass the window between two pieces may together be as large as one piece.
        """
        if self.lanes or self._bypassed + size > self._piece_size:
            return False
        self._bypassed += size
        return True

    def add(self, lane: Lane, head: bytes, data: bytes) -> None:
        """Queue an encoded message."""
        transfer = _Transfer(lane, head, data)
        self.queued += transfer.size
        if lane in self.lanes:
            self.lanes[lane].append(transfer)
        else:
            self._enqueue(deque([transfer]))

    def discard(self, lane: Lane) -> Piece | None:
        """Drop the messages of a lane. Return a piece that makes the receiver drop its part, if it has any."""
        transfers = self._dequeue(lane)
        self.queued -= sum(transfer.size for transfer in transfers)
        if not transfers[0].offset:
            return None
        self._serial += 1
        return Piece(*lane, self._serial, offset=0, data=b"", head=b"")

    def next_piece(self, now: float) -> Piece | None:
        """Return the next piece, if there is one and the window has room."""
        window = self.window
        if not self.lanes or window.in_flight >= window.size:
            return None
        transfer = self._choose()
        start = transfer.offset
        data = transfer.data
        if not self._goes_whole(transfer):
            data = data[start : start + self._piece_size]
        transfer.offset += len(data)
        has_just_begun = start == 0 and transfer.offset > 0
        if has_just_begun:
            self._unfinished += transfer.size + _OVERHEAD
        head = b""
        if transfer.offset == transfer.size:
            head = transfer.head  # The head travels with the last piece, and marks it as the last.
            self._finish(transfer)
        self._serial += 1
        # After an idle time, the peer may be on another connection, so earlier measurements no longer apply.
        if not window.in_flight:
            window.forget_path()
        window.add(self._serial, self._bypassed + len(data) + len(head), now)
        self._bypassed = 0
        return Piece(*transfer.lane, self._serial, start, data, head)

    def _goes_whole(self, transfer: _Transfer) -> bool:
        """Return whether a message is one piece, because a fast path would get all its pieces at once anyway."""
        window = self.window
        if transfer.offset or window.rtt >= _FAST_ROUND_TRIP:
            return False
        is_alone = self.queued == transfer.size and len(self.lanes) == 1
        return is_alone and window.in_flight + transfer.size <= window.size

    def _choose(self) -> _Transfer:
        oldest = next(iter(self.lanes.values()))[0]
        smallest = self._by_size[0]
        transfer = oldest if self._serial % 2 else smallest
        if transfer.offset:
            return transfer  # The transfer has begun, so `_unfinished` includes it already.
        if self._unfinished + transfer.size + _OVERHEAD <= _MAX_UNFINISHED:
            return transfer
        # The receiver has no room for another incomplete message, so continue one that has begun.
        return next(started for started in self._by_size if started.offset)

    def _finish(self, transfer: _Transfer) -> None:
        transfers = self._dequeue(transfer.lane)
        transfers.popleft()
        self.queued -= transfer.size
        if transfers:
            self._enqueue(transfers)

    def _enqueue(self, transfers: deque[_Transfer]) -> None:
        self.lanes[transfers[0].lane] = transfers
        insort(self._by_size, transfers[0], key=attrgetter("size"))

    def _dequeue(self, lane: Lane) -> deque[_Transfer]:
        transfers = self.lanes.pop(lane)
        first = transfers[0]
        self._by_size.remove(first)
        if first.offset:
            self._unfinished -= first.size + _OVERHEAD
        return transfers


class Joiner:
    """Joins the pieces from one peer."""

    def __init__(self) -> None:
        self._parts: dict[Lane, BytesIO] = {}
        self._size = 0

    def add(self, piece: Piece) -> bytes | None:
        """Return the data of a message if this is its last piece.

        Raises:
            ProtocolError: the message is too large, or its start is missing because this node had lost the peer.
        """
        # Serials start again at 1 when the peer has lost this node, so the incomplete messages will never be finished.
        if piece.serial == 1:
            self._parts.clear()
            self._size = 0
        lane = piece.number, piece.is_reply
        part = self._take(lane)
        is_first = piece.offset == 0
        is_last = bool(piece.head)
        if is_first and is_last:
            return piece.data
        if is_first:
            part = BytesIO()
        size = piece.offset + len(piece.data)
        is_too_large = size > MAX_FRAME_SIZE or self._size + size + _OVERHEAD > _MAX_UNFINISHED
        if part is None or part.tell() != piece.offset or is_too_large:
            if is_last:  # Raise only at the last piece, so that each lost message is reported once.
                raise ProtocolError("a part of the message is missing")
            return None
        part.write(piece.data)
        if is_last:
            return part.getvalue()
        if size:  # An empty first piece only cancels the message.
            self._parts[lane] = part
            self._size += size + _OVERHEAD
        return None

    def _take(self, lane: Lane) -> BytesIO | None:
        part = self._parts.pop(lane, None)
        if part is not None:
            self._size -= part.tell() + _OVERHEAD
        return part
