"""libzmq's framing inside TSDUs: a continuous stream of ZMTP 1.0 frames that may be split anywhere.

::

    TSDU:   | u16 offset | stream bytes ... |
    frame:  | u8 n < 255 | flags | n - 1 bytes |     or     | 0xff | u64 n | flags | n - 1 bytes |

`offset` is the position of the first *message* that starts in the TSDU's stream bytes: a receiver that joins late, or
after a loss, begins there. It is 0xffff if no message starts in the TSDU, and equals the number of stream bytes if the
TSDU ends with a message and is not full. Bit 0 of flags is set if more frames of the same message follow.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from functools import cache, lru_cache
from itertools import repeat
from operator import mod
from typing import Final

from msgspec import Struct

from . import constants as c

Message = bytes | list[bytes]
"""One frame, or several."""
Buffer = bytes | memoryview

_FRAME_MORE: Final = 0x01
_LONG_LENGTH: Final = 0xFF
_MAX_SHORT_BODY: Final = 253
_MAX_FRAMES: Final = 65_536
"""Maximum number of frames per message that a receiver accepts."""
_UNIFORM: Final = 8
"""Minimum number of equal-sized messages for which bulk joining is faster."""
_LAST: Final = tuple(bytes((size + 1, 0)) for size in range(_MAX_SHORT_BODY + 1))
_MORE: Final = tuple(bytes((size + 1, _FRAME_MORE)) for size in range(_MAX_SHORT_BODY + 1))


def _head(size: int, more: int) -> bytes:
    if size <= _MAX_SHORT_BODY:
        return _MORE[size] if more else _LAST[size]
    return b"%c%b%c" % (_LONG_LENGTH, (size + 1).to_bytes(8, "big"), more)


class Stretch(Struct):
    """A chunk of the stream and the message boundaries in it, including one at the very end."""

    data: Buffer
    starts: Sequence[int]

    def offsets(self, capacity: int) -> list[int]:
        """Return the offset fields of the TSDUs if the stretch is split into pieces of `capacity` bytes."""
        starts = self.starts
        begins = range(0, len(self.data), capacity)
        if isinstance(starts, range):
            found = self._uniform_offsets(starts, begins)
            if starts.start < capacity and starts.step <= capacity:
                return found
        else:
            found = []
            for begin in begins:
                index = bisect_left(starts, begin)
                found.append(starts[index] - begin if index < len(starts) else c.NO_BOUNDARY)
        return [offset if offset < capacity else c.NO_BOUNDARY for offset in found]

    @staticmethod
    def _uniform_offsets(starts: range, begins: range) -> list[int]:
        first = starts.start
        step = starts.step
        last = starts[-1]
        # Count the packets that begin at or before the first start, and the last.
        before = min(first // begins.step + 1, len(begins))
        within = min(last // begins.step + 1, len(begins))
        distances = range(first, first - within * begins.step, -begins.step)
        return [
            *distances[:before],
            *map(mod, distances[before:], repeat(step)),
            *repeat(c.NO_BOUNDARY, len(begins) - within),
        ]


class Packer:
    """Converts queued messages to stretches of the stream; `byte_count` is the length of the remaining stream."""

    def __init__(self) -> None:
        self._queue: list[Message] = []
        self._cursor = 0
        self._uniform_size: int | None = None
        """The common message size, if every queued message is a single frame of the same size."""
        self._rest: list[Buffer] = []
        self.byte_count = 0

    def __len__(self) -> int:
        """Return the number of queued messages, including a partially sent one."""
        queued = len(self._queue) - self._cursor
        return queued + 1 if self._rest else queued

    def put(self, messages: Iterable[Message]) -> None:
        """Append messages; frames are not copied."""
        fresh = messages if type(messages) is list else list(messages)
        queue = self._queue
        size, byte_count = _measure(fresh)
        self._uniform_size = size if not queue or size == self._uniform_size else None
        queue += fresh
        self.byte_count += byte_count

    def take(self, limit: int) -> Stretch:
        """Remove and return the next `limit` bytes of the stream (at least one), or all if there are fewer."""
        parts: list[Buffer] = []
        room = self._take_rest(parts, limit)
        count = self._count_uniform(room)
        if count >= _UNIFORM:
            data, starts = self._take_uniform(parts, limit - room, limit, count)
        else:
            starts = self._take_messages(parts, limit - room, limit) if room > 0 else ()
            data = b"".join(parts)
        self.byte_count -= len(data)
        return Stretch(data, starts)

    def _take_rest(self, parts: list[Buffer], limit: int) -> int:
        """Consume the rest of a message that was split; return the room left, at most 0 if its end was not reached."""
        if not self._rest:
            return limit
        pieces = self._rest
        self._rest = []
        room = self._append(parts, pieces, limit)
        return -1 if self._rest else room

    def _append(self, parts: list[Buffer], pieces: Sequence[Buffer], room: int) -> int:
        for index, piece in enumerate(pieces):
            size = len(piece)
            if size > room:
                view = memoryview(piece)
                if room:
                    parts.append(view[:room])
                self._rest = [view[room:], *pieces[index + 1 :]]
                return 0
            parts.append(piece)
            room -= size
        return room

    def _take_messages(self, parts: list[Buffer], filled: int, limit: int) -> Sequence[int]:
        queue = self._queue
        cursor = self._cursor
        starts = [filled]
        while filled < limit and cursor < len(queue):
            message = queue[cursor]
            cursor += 1
            if isinstance(message, bytes):
                size = len(message)
                head = _LAST[size] if size <= _MAX_SHORT_BODY else _head(size, 0)
                pieces: Sequence[bytes] = (head, message)
                filled += size + len(head)
            else:
                pieces = _pieces(message)
                filled += sum(map(len, pieces))
            if filled > limit:
                self._append(parts, pieces, limit - starts[-1])
                break
            parts += pieces
            starts.append(filled)
        self._advance(cursor)
        return starts

    def _count_uniform(self, room: int) -> int:
        """Return how many messages of one size begin in `room` bytes; 0 if the sizes may differ."""
        if self._uniform_size is None or room <= 0:
            return 0
        step = self._uniform_size + len(_head(self._uniform_size, 0))
        return min((room + step - 1) // step, len(self._queue) - self._cursor)

    def _take_uniform(
        self, parts: list[Buffer], filled: int, limit: int, count: int
    ) -> tuple[Buffer, Sequence[int]]:
        """Dequeue `count` single-frame messages of one size, after the rest of a split one, with a few C calls."""
        queue = self._queue
        cursor = self._cursor
        head = _head(len(queue[cursor]), 0)
        step = len(head) + len(queue[cursor])
        before = parts[0] if len(parts) == 1 else b"".join(parts)
        data: Buffer = head.join([before, *queue[cursor : cursor + count]])  # type: ignore[list-item]
        if len(data) > limit:
            view = memoryview(data)
            data = view[:limit]
            self._rest = [view[limit:]]
        self._advance(cursor + count)
        return data, range(filled, filled + count * step + 1, step)

    def _advance(self, cursor: int) -> None:
        if cursor == len(self._queue):
            self._queue.clear()
            cursor = 0
        elif cursor > 4096 and cursor * 2 > len(self._queue):
            del self._queue[:cursor]
            cursor = 0
        self._cursor = cursor


def _pieces(message: list[bytes]) -> list[bytes]:
    pieces: list[bytes] = []
    final = len(message) - 1
    for index, frame in enumerate(message):
        pieces += (_head(len(frame), _FRAME_MORE if index < final else 0), frame)
    return pieces


def _measure(messages: Sequence[Message]) -> tuple[int | None, int]:
    """Return the common size of the messages (None if they differ), and their length in the stream."""
    if set(map(type, messages)) != {bytes}:
        return None, sum(map(_byte_count, messages))
    sizes = set(map(len, messages))
    if len(sizes) == 1:
        size = sizes.pop()
        return size, len(messages) * (size + len(_head(size, 0)))
    return None, sum(map(_byte_count, messages))


def _byte_count(message: Message) -> int:
    if type(message) is bytes:
        size = len(message)
        return size + 2 if size <= _MAX_SHORT_BODY else size + 10
    return sum(map(_byte_count, message))  # type: ignore[arg-type]


_LONG_HEAD: Final = 10
_BLOCK: Final = 32
_FEW: Final = 8
_MAX_BULK_FRAME_SIZE: Final = 8192
"""Largest frame with a long header that is still decoded in bulk."""
_SAME: Final = tuple(bytes((byte,)) * _BLOCK for byte in range(_LONG_LENGTH))


@cache
def _block(length: int) -> struct.Struct:
    """Return the layout of 32 consecutive frames of this length, at most 254."""
    return struct.Struct(f"2x{length - 1}s" * _BLOCK)


@lru_cache(maxsize=64)
def _long_block(length: int) -> struct.Struct:
    """Return the layout of several consecutive frames of this length: head, body, head, body ..."""
    return struct.Struct(f"{_LONG_HEAD}s{length - 1}s" * _FEW)


class Unpacker:
    """Decodes one source's stream. Decoding can only start at a message boundary.

    It never raises: after invalid data it resynchronizes at the next boundary and increments `resyncs`.
    """

    def __init__(self, max_message: int) -> None:
        self._limit = max_message
        self._parts: list[Buffer] = []
        self._body = 0
        """Number of bytes in `_parts` before the body, if only the rest of a single-frame message is missing."""
        self._have = 0
        self._need = 0
        """Length of the incomplete frame from the start of `_parts`; 0 between frames."""
        self._byte_count = 0
        """Total size of `frames` in bytes."""
        self.frames: list[bytes] = []
        """The frames of an incomplete message."""
        self.messages: list[Message] = []
        """The decoded messages; the owner takes the list."""
        self.is_joined = False
        self.resyncs = 0

    def leave(self) -> None:
        """Drop the incomplete message, after a loss or invalid data; decoding resumes at the next boundary."""
        self.is_joined = False
        self._clear()
        self.frames = []
        self._byte_count = 0

    def feed(self, data: bytes, start: int) -> None:
        """Decode the next stream bytes. A message starts at `start`, at most `len(data)`; -1 if unknown."""
        if not self.is_joined:
            if start < 0:
                return
            self.is_joined = True
            data = data[start:]
        elif self._need:
            if 0 <= start < self._need - self._have:
                self.resyncs += 1
                self.leave()
                self.feed(data, start)
                return
            self._parts.append(data)
            self._have += len(data)
            if self._have < self._need:
                return
            data = self._take_message() if self._body else b"".join(self._parts)
            self._clear()
        if not self._decode(data):
            self.resyncs += 1
            self.leave()

    def _take_message(self) -> bytes:
        """Join the incomplete message, copying it once, and return the data after it."""
        parts = self._parts
        last = parts.pop()
        end = len(last) - (self._have - self._need)
        parts[0] = memoryview(parts[0])[self._body :]
        self.messages.append(b"".join((*parts, memoryview(last)[:end])))
        return bytes(last[end:])

    def _clear(self) -> None:
        self._parts = []
        self._have = 0
        self._need = 0
        self._body = 0

    def _decode(self, data: bytes) -> bool:
        """Decode frames from `data`, which starts with one, and store the rest. Return False for an invalid frame."""
        position = 0
        end = len(data)
        append = self.messages.append
        limit = self._limit + 1
        cooldown = 0
        while position < end:
            length = data[position]
            if length == _LONG_LENGTH:
                body = position + _LONG_HEAD
                if body > end:
                    return self._keep(data, position, body)
                length = int.from_bytes(data[position + 1 : position + 9], "big")
            else:
                body = position + 2
            if not 0 < length <= limit:
                return False
            stop = body + length - 1
            if stop > end:
                if body <= end and not (data[body - 1] & _FRAME_MORE or self.frames):
                    self._body = body - position
                return self._keep(data, position, stop)
            if data[body - 1] & _FRAME_MORE or self.frames:
                if not self._frame(data[body:stop], data[body - 1]):
                    return False
            else:
                append(data[body:stop])
                if cooldown:
                    cooldown -= 1
                else:
                    same = self._decode_short if body - position < _LONG_HEAD else self._decode_long
                    after = same(data, stop, length)
                    cooldown = 0 if after > stop else _BLOCK
                    stop = after
            position = stop
        return True

    def _decode_long(self, data: bytes, position: int, length: int) -> int:
        """Decode consecutive single-frame messages with long headers and this `length`; return where they end."""
        head = b"%c%b\0" % (_LONG_LENGTH, length.to_bytes(8, "big"))
        end = len(data)
        append = self.messages.append
        if length <= _MAX_BULK_FRAME_SIZE:
            step = _LONG_HEAD + length - 1
            layout = _long_block(length)
            while (stop := position + step * _FEW) <= end:
                cells = layout.unpack_from(data, position)
                if cells[::2].count(head) != _FEW:
                    break
                self.messages += cells[1::2]
                position = stop
        while data.startswith(head, position):
            stop = position + _LONG_HEAD + length - 1
            if stop > end:
                break
            append(data[position + _LONG_HEAD : stop])
            position = stop
        return position

    def _decode_short(self, data: bytes, position: int, length: int) -> int:
        """Decode consecutive blocks of 32 single-frame messages of this `length`; return where they end."""
        step = length + 1
        head = _SAME[length]
        flags = _SAME[0]
        layout = None
        while (stop := position + step * _BLOCK) <= len(data):
            if data[position:stop:step] != head or data[position + 1 : stop : step] != flags:
                break
            layout = layout or _block(length)
            self.messages += layout.unpack_from(data, position)
            position = stop
        return position

    def _frame(self, frame: bytes, flags: int) -> bool:
        self.frames.append(frame)
        self._byte_count += len(frame)
        if self._byte_count > self._limit or len(self.frames) > _MAX_FRAMES:
            return False
        if not flags & _FRAME_MORE:
            self.messages.append(self.frames)
            self.frames = []
            self._byte_count = 0
        return True

    def _keep(self, data: bytes, position: int, need_to: int) -> bool:
        rest: Buffer = data[position:] if position > len(data) // 2 else memoryview(data)[position:]
        self._parts = [rest]
        self._have = len(rest)
        self._need = need_to - position
        return True
