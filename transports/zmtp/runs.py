"""Splits runs of messages with identical layout, typical of telemetry, in bulk with `struct`."""

from functools import lru_cache
from itertools import chain
from struct import Struct

from .constants import LONG, MORE

RUN_MIN = 8
"""Minimum number of messages with one layout that are processed as a run."""
LONG_HEADER_SIZE = 9
"""Size of a long frame's header. A short frame's header has two bytes."""
_MAX_FRAMES = 8  # per message in a run
_MAX_RUN_LENGTH = 4096
_GROUP = 16  # number of single-frame messages unpacked per call
_LONG_SIZE = Struct(">Q")

Layout = tuple[tuple[int, int], ...]
"""The header size and body size of each frame of a message."""


def layout_of(data: bytes | memoryview, position: int, max_size: int) -> Layout | None:
    """Return the layout of the message at `position`, or None if it is incomplete or cannot be in a run.

    Args:
        data: received data.
        position: the beginning of a message.
        max_size: maximum size of a body.
    """
    frames: list[tuple[int, int]] = []
    end = len(data)
    while position + LONG_HEADER_SIZE <= end and len(frames) < _MAX_FRAMES:
        flags = data[position]
        if flags & ~(MORE | LONG):
            return None
        header = 2
        size = data[position + 1]
        if flags & LONG:
            header = LONG_HEADER_SIZE
            size = _LONG_SIZE.unpack_from(data, position + 1)[0]
        if size > max_size:
            return None
        frames.append((header, size))
        position += header + size
        if not flags & MORE:
            return tuple(frames)
    return None


def count_equal(data: bytes, position: int, layout: Layout, stride: int, limit: int) -> int:
    """Return how many messages starting at `position` have the layout of the first, at most `limit`.

    Args:
        data: complete messages, at least `limit` if they are equal.
        position: the beginning of the first message.
        layout: the layout of that message.
        stride: size of one message.
        limit: upper bound on the result, at least 1.
    """
    limit = min(limit, _MAX_RUN_LENGTH)
    for size, body in layout:
        for at in range(position, position + size):
            column = data[at : at + limit * stride : stride]
            first = column[:1]
            if column != first * limit:
                limit -= len(column.lstrip(first))
        position += size + body
    return limit


def split_run(
    data: bytes, position: int, layout: Layout, stride: int, count: int
) -> list[bytes] | list[list[bytes]]:
    """Return `count` messages of one layout that begin at `position`."""
    end = position + count * stride
    if len(layout) > 1:
        return [*map(list, _splitter(layout).iter_unpack(memoryview(data)[position:end]))]
    return split_bodies(data, position, *layout[0], count)


def split_bodies(data: bytes | memoryview, position: int, header: int, size: int, count: int) -> list[bytes]:
    """Return the bodies of `count` frames of one size that begin at `position`."""
    stride = header + size
    grouped = position + count // _GROUP * _GROUP * stride
    groups = _splitter(((header, size),), _GROUP).iter_unpack(memoryview(data)[position:grouped])
    bodies = [*chain.from_iterable(groups)]
    # Add 1, because an empty body begins at the very end of its frame.
    end = position + count * stride + 1
    return bodies + [bytes(data[at : at + size]) for at in range(grouped + header, end, stride)]


def split_messages(
    data: bytes, position: int, messages: list[bytes | list[bytes]], limit: int, max_size: int
) -> int:
    """Append at most `limit` messages, and return the position after the last one.

    It stops at a message that is incomplete, or has a command, many frames or a long frame above `max_size`.
    """
    end = len(data)
    last = end - 1  # A header has at least two bytes.
    parts: list[bytes]
    for _ in range(limit):
        at = position
        parts = []
        while at < last:
            flags = data[at]
            begin = at + 2
            if flags <= MORE:
                at = begin + data[at + 1]
            elif flags <= MORE | LONG:
                begin = at + LONG_HEADER_SIZE
                size = int.from_bytes(data[at + 1 : begin])
                if size > max_size:
                    return position
                at = begin + size
            else:
                return position
            if not flags & MORE:
                break
            if len(parts) == _MAX_FRAMES:
                return position
            parts.append(data[begin:at])
        else:
            break
        if at > end:
            break
        messages.append([*parts, data[begin:at]] if parts else data[begin:at])
        position = at
    return position


@lru_cache(64)
def _splitter(layout: Layout, count: int = 1) -> Struct:
    return Struct("".join([f"{header}x{size}s" for header, size in layout]) * count)
