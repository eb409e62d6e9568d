"""The frames of a multicast feed, and the REST frame that carries them on a connection (`multicast/wire.py`)."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from covey.errors import ProtocolError
from covey.transports.zmtp.frames import FrameDecoder, Message, encode_individually

from ..headers import MAX_FRAME_SIZE
from .wire import WITH_LONG_NUMBER, Kind

_MAX_OVERHEAD = 1 << 17
"""Room for what a message has besides its data, such as a topic of 64 KiB and its properties."""


def new_decoder() -> FrameDecoder:
    """Return a decoder for the frames of a feed, with the limits of a connection."""
    return FrameDecoder(_refuse_command, MAX_FRAME_SIZE + _MAX_OVERHEAD, skips=True)


def _refuse_command(_body: bytes, _messages: list[Message]) -> None:
    raise ProtocolError("a feed contains a ZMTP command")


def encode_rest(first: int, frames: Sequence[Message]) -> list[bytes]:
    """Return a REST frame. `first` counts the member's frames of the feed that precede these.

    The frames are not copied, because all members of a feed may get its whole queue at the same time.
    """
    return [WITH_LONG_NUMBER.pack(Kind.REST, first), *encode_individually(frames)]


def decode_rest(rest: Message) -> tuple[int, list[Message]]:
    """Return the arguments of `encode_rest`. Raises ProtocolError or struct.error if the frame is malformed."""
    if isinstance(rest, bytes):
        raise ProtocolError("a REST frame has no content")
    decoder = new_decoder()
    frames: list[Message] = []
    for part in rest[1:]:
        decoder.feed(part, frames, sys.maxsize)
    if not decoder.is_between_messages:
        raise ProtocolError("a REST frame is truncated")
    _, first = WITH_LONG_NUMBER.unpack(rest[0])
    return first, frames


def kind_of(frame: Message) -> int:
    """Return the first byte of a frame."""
    head = frame if isinstance(frame, bytes) else frame[0]
    return head[0]
