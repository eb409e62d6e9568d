"""The frames of a multicast feed, and the REST frame that carries them on a connection (`multicast/wire.py`)."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from covey.errors import ProtocolError
from covey.transports.zmtp.frames import FrameDecoder, Message, encode_individually

from ..headers import MAX_FRAME_SIZE
from .wire import WITH_LONG_NUMBER, Kind, published_in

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


def as_missed(frame: Message, *, has_numbers: bool = False) -> Message:
    """Return the MISSED frame that replaces a frame's messages, so that the numbers of later frames stay valid."""
    topic, count = published_in(frame)
    if not count:
        return frame
    # A bundle has no single topic, so all subscriptions would count it, and again with the final numbers.
    reported = 0 if has_numbers and not topic else count
    return WITH_LONG_NUMBER.pack(Kind.MISSED, reported) + topic


def rest_as_missed(rest: Message, *, has_numbers: bool = False) -> tuple[Message, int]:
    """Replace the messages in a REST frame with loss reports. Return the new frame and their number."""
    first, frames = decode_rest(rest)
    replaced = [as_missed(frame, has_numbers=has_numbers) for frame in frames]
    return encode_rest(first, replaced), sum(map(messages_in, frames))


def messages_in(frame: Message) -> int:
    """Return the number of published messages in a frame of a connection, which may be a REST frame."""
    if isinstance(frame, list) and kind_of(frame) == Kind.REST:
        _, frames = decode_rest(frame)
        return sum(count for _, count in map(published_in, frames))
    return published_in(frame)[1]


def kind_of(frame: Message) -> int:
    """Return the first byte of a frame."""
    head = frame if isinstance(frame, bytes) else frame[0]
    return head[0]
