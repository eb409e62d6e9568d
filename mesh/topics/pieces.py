"""The frames with which subscriptions take turns (`publishing/lanes.py`), and the subscriber's store for pieces."""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct, pack, unpack_from
from typing import Final, NamedTuple

from covey.transports.zmtp.frames import SKIPPED, Message

from ..headers import MAX_FRAME_SIZE
from .wire import WITH_LONG_NUMBER, Kind

MAX_PIECE_BYTES: Final = 512 << 10
MAX_UNFINISHED_BYTES: Final = MAX_FRAME_SIZE + (1 << 20)
MAX_HELD_BYTES: Final = 128 << 20
"""What a publisher may have a subscriber hold: incomplete frames, and complete ones for lanes that are behind."""
OVERHEAD: Final = 200
"""The bytes that each of those frames counts in addition."""
_MAX_STORED_BYTES = MAX_UNFINISHED_BYTES + MAX_HELD_BYTES + (16 << 20)
"""The rest is for the overhead of small pieces."""
_FOR = Struct("!B??H")
"""Kind, `waits`, `is_for_all`, and the number of subscriptions."""
_RECALL = Struct("!BQ?")
"""Kind, serial, and whether the frame stays held."""


class Address(NamedTuple):
    """The recipients of a FOR frame.

    Attributes:
        subscriptions: their numbers.
        waits: whether its messages were published with `wait=True`.
        is_for_all: whether these are all subscriptions that match.
    """

    subscriptions: tuple[int, ...]
    waits: bool
    is_for_all: bool


def address(subscriptions: Sequence[int], frame: Message, *, waits: bool, is_for_all: bool) -> Message:
    """Wrap a frame in a FOR frame."""
    count = len(subscriptions)
    prefix = _FOR.pack(Kind.FOR, waits, is_for_all, count) + pack(f"!{count}I", *subscriptions)
    return prefix + frame if isinstance(frame, bytes) else [prefix + frame[0], frame[1]]


def read_address(head: bytes) -> tuple[Address, bytes]:
    """Return the address in a FOR frame, and the frame that it wraps."""
    _, waits, is_for_all, count = _FOR.unpack_from(head)
    subscriptions = unpack_from(f"!{count}I", head, _FOR.size)
    return Address(subscriptions, waits, is_for_all), head[_FOR.size + 4 * count :]


def recall(serial: int, head: bytes, *, stays_held: bool) -> bytes:
    """Return a RECALL frame. `head` is the first part of the frame whose pieces it names, if that has two."""
    return _RECALL.pack(Kind.RECALL, serial, stays_held) + head


def content_of(frame: Message) -> Message:
    """Return a frame without the BYPASS and FOR frames that wrap it."""
    head = frame if isinstance(frame, bytes) else frame[0]
    if not head or head[0] not in (Kind.BYPASS, Kind.FOR):
        return frame
    inner = head[1:] if head[0] == Kind.BYPASS else read_address(head)[1]
    return content_of(inner if isinstance(frame, bytes) else [inner, frame[1]])


class PieceStore:
    """Holds the pieces of frames for one connection.

    Its methods raise ValueError or struct.error if a frame is invalid or exceeds the limits.
    """

    def __init__(self) -> None:
        self._pieces: dict[int, list[bytes]] = {}
        self._unfinished: set[int] = set()
        self._size = 0

    @property
    def is_receiving(self) -> bool:
        """Whether a frame has arrived in part."""
        return bool(self._unfinished)

    def add(self, head: bytes, piece: bytes | None) -> None:
        """Handle a PIECE frame."""
        serial = WITH_LONG_NUMBER.unpack(head)[1]
        if piece is None or piece is SKIPPED:
            raise ValueError("a piece is missing")
        self._size += len(piece) + OVERHEAD
        if self._size > _MAX_STORED_BYTES:
            raise ValueError("its pieces take too much memory")
        self._pieces.setdefault(serial, []).append(piece)
        self._unfinished.add(serial)

    def recall(self, frame: bytes) -> Message:
        """Return the frame that a RECALL frame names."""
        _, serial, stays_held = _RECALL.unpack_from(frame)
        head = frame[_RECALL.size :]
        if serial not in self._pieces:
            raise ValueError("it recalls a frame that it has not sent")
        pieces = self._take(serial)
        try:
            body = b"".join(pieces)
        except MemoryError:
            # Only a frame with a separate head still names its topic, for which the message can count as missed.
            if not head:
                raise
            body = SKIPPED
        if stays_held:
            self._pieces[serial] = [body]
            self._size += len(body) + OVERHEAD
        return [head, body] if head else body

    def release(self, frame: bytes) -> None:
        """Handle a RELEASE frame."""
        self._take(WITH_LONG_NUMBER.unpack(frame)[1])

    def _take(self, serial: int) -> list[bytes]:
        pieces = self._pieces.pop(serial, [])
        self._unfinished.discard(serial)
        self._size -= sum(map(len, pieces)) + OVERHEAD * len(pieces)
        return pieces
