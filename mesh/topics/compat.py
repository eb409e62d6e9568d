"""Converts frames for legacy nodes, which do not understand flags in the encoding byte."""

from __future__ import annotations

from covey.transports.link import Message

from .properties import FLAGS, split
from .wire import HEAD, STAMP, Kind, read_block


def for_legacy(frame: Message) -> list[Message]:
    """Return the messages of a frame without flags and properties."""
    head, body = (frame, None) if isinstance(frame, bytes) else frame
    end = HEAD.size + HEAD.unpack_from(head)[1]
    if head[0] == Kind.MESSAGE:
        time, encoding = STAMP.unpack_from(head, end)
        content = head[end + STAMP.size :] if body is None else body
        encoding, data, *_ = split(encoding, content)
        start = head[:end] + STAMP.pack(time, encoding)
        return [start + data if body is None else [start, data]]
    block = read_block(head, end)
    start = bytes((Kind.MESSAGE,)) + head[1:end]
    return [
        start + STAMP.pack(time, block.encoding & ~FLAGS) + split(block.encoding, content).data
        for time, content in zip(block.times(), block.contents(), strict=True)
    ]
