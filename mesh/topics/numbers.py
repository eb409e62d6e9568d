"""The frames that state the numbers of messages. Each publisher numbers the messages of each topic from 1."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from struct import Struct
from typing import NamedTuple

import msgspec

from covey.transports.zmtp.frames import Message

from .host import Count
from .wire import Kind, wrap

_HEAD = Struct("!BIB?")
"""Kind, subscription, reason, and whether this is the last frame of the list."""
_MAX_LIST_BYTES = 256 << 10
"""A longer list is split into several frames. Receivers accept twice as much."""
_ENTRY_OVERHEAD = 14
"""The most bytes that an entry takes in addition to its topic."""
_decode = msgspec.msgpack.Decoder(dict[bytes, Count]).decode


class Reason(enum.IntEnum):
    """Why a subscription does not get the messages up to a number, unless it has them already."""

    START = 0
    """They precede the subscription."""
    MISSED = 1
    """They are lost. Such a list names all topics that the subscription matches."""
    OVERTAKEN = 2
    """A keeper has delivered the message with that number."""


class Numbers(NamedTuple):
    """The content of a NUMBERS frame."""

    reason: Reason
    by_topic: dict[bytes, int]
    is_last: bool


def numbers_frames(subscription: int, reason: Reason, numbers: Mapping[bytes, int]) -> Iterator[bytes]:
    """Yield one or more NUMBERS frames."""
    part: dict[bytes, int] = {}
    size = 0
    for topic, number in numbers.items():
        if size > _MAX_LIST_BYTES:
            yield _HEAD.pack(Kind.NUMBERS, subscription, reason, False) + msgspec.msgpack.encode(part)
            part = {}
            size = 0
        part[topic] = number
        size += len(topic) + _ENTRY_OVERHEAD
    yield _HEAD.pack(Kind.NUMBERS, subscription, reason, True) + msgspec.msgpack.encode(part)


def read_numbers(frame: bytes) -> Numbers:
    """Decode a NUMBERS frame.

    Raises:
        ValueError: the frame is invalid or too large.
    """
    if len(frame) > 2 * _MAX_LIST_BYTES:
        raise ValueError(f"a list of numbers has {len(frame)} bytes; the limit is {2 * _MAX_LIST_BYTES}")
    _, _, reason, is_last = _HEAD.unpack_from(frame)
    try:
        return Numbers(Reason(reason), _decode(frame[_HEAD.size :]), is_last)
    except msgspec.DecodeError as error:
        raise ValueError(f"a list of numbers is invalid: {error}") from error


def reason_of(frame: bytes) -> int:
    """Return the reason in a NUMBERS frame."""
    reason: int = _HEAD.unpack_from(frame)[2]
    return reason


def numbered(number: int, frame: Message) -> Message:
    """Wrap a KEPT or RECENT frame in a NUMBERED frame. `number` is that of its last message."""
    return wrap(Kind.NUMBERED, number.to_bytes(8), frame)
