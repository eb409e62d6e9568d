"""Splits runs of messages with the same layout, as in telemetry, many at a time in C."""

from __future__ import annotations

from functools import lru_cache
from itertools import chain
from struct import Struct

from .constants import LONG, MORE

RUN_MIN = 8
"""Fewest messages of one layout that are processed as a run."""
LONG_HEADER_SIZE = 9
"""Octets of a long frame's header; a short frame's has two."""
_MOST_FRAMES = 8  # of a message in a run
_LONGEST_RUN = 4096
_GROUP = 16  # single-frame messages that one call splits
_LONG_SIZE = Struct(">Q")

Layout = tuple[tuple[int, int], ...]
"""For each frame of a message: the octets of its header, and of its body."""


def layout_of(data: bytes | memoryview, position: int, largest: int) -> Layout | None:
    """Return the layout of the message at `position`, or None if it is incomplete or cannot be in a run.

    Args:
        data: received data.
        position: the beginning of a message.
        largest: most octets that a body may have.
    """
    frames: list[tuple[int, int]] = []
    end = len(data)
    while position + LONG_HEADER_SIZE <= end and len(frames) < _MOST_FRAMES:
        flags = data[position]
        if flags & ~(MORE | LONG):
            return None
        header, size = 2, data[position + 1]
        if flags & LONG:
            header, size = LONG_HEADER_SIZE, _LONG_SIZE.unpack_from(data, position + 1)[0]
        if size > largest:
            return None
        frames.append((header, size))
        position += header + size
        if not flags & MORE:
            return tuple(frames)
    return None


def count_equal(data: bytes, position: int, layout: Layout, stride: int, most: int) -> int:
    """Return how many messages from `position` on have the layout of the first, at most `most`.

    Args:
        data: complete messages, at least `most` if they are equal.
        position: the beginning of the first message.
        layout: the layout of that message.
        stride: octets of a message.
        most: at least 1.
    """
    most = min(most, _LONGEST_RUN)
    for size, body in layout:
        for at in range(position, position + size):
            column = data[at : at + most * stride : stride]
            first = column[:1]
            if column != first * most:
                most -= len(column.lstrip(first))
        position += size + body
    return most


def cut_run(
    data: bytes, position: int, layout: Layout, stride: int, count: int
) -> list[bytes] | list[list[bytes]]:
    """Return `count` messages of one layout that begin at `position`."""
    end = position + count * stride
    if len(layout) > 1:
        return [*map(list, _cutter(layout).iter_unpack(memoryview(data)[position:end]))]
    return cut_bodies(data, position, *layout[0], count)


def cut_bodies(data: bytes | memoryview, position: int, header: int, size: int, count: int) -> list[bytes]:
    """Return the bodies of `count` frames of one size that begin at `position`."""
    stride = header + size
    grouped = position + count // _GROUP * _GROUP * stride
    groups = _cutter(((header, size),), _GROUP).iter_unpack(memoryview(data)[position:grouped])
    bodies = [*chain.from_iterable(groups)]
    # An empty body begins at the very end of its frame: hence the 1.
    end = position + count * stride + 1
    return bodies + [bytes(data[at : at + size]) for at in range(grouped + header, end, stride)]


def cut_short(data: bytes, position: int, messages: list[bytes | list[bytes]], most: int) -> int:
    """Append at most `most` messages of one or two short frames, up to one that is different or incomplete.

    Returns:
        The position after the last appended message.
    """
    end = len(data)
    last = end - 1  # a header has two octets
    append = messages.append
    for _ in range(most):
        if position >= last:
            break
        flags, begin = data[position], position + 2
        after = begin + data[position + 1]
        if flags == MORE and after < last and not data[after]:
            body = after + 2
            if body + data[after + 1] > end:
                break
            position = body + data[after + 1]
            append([data[begin:after], data[body:position]])
        elif flags or after > end:
            break
        else:
            append(data[begin:after])
            position = after
    return position


@lru_cache(64)
def _cutter(layout: Layout, count: int = 1) -> Struct:
    return Struct("".join([f"{header}x{size}s" for header, size in layout]) * count)
