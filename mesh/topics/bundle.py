"""The BUNDLE frame, which carries small messages of any topics and sizes as MessagePack columns."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from .pattern import MAX_TOPIC_BYTES
from .wire import MAX_TIME, WITH_NUMBER, Kind

MAX_BUNDLE_BYTES: Final = 1 << 20
"""Receivers refuse a larger frame, because each of its messages becomes several objects."""


class Columns(NamedTuple):
    """The messages of a BUNDLE frame.

    Attributes:
        topics: the distinct topics.
        indices: for each message, the index of its topic; empty if there is only one topic.
        times, encodings, contents: one item for each message.
    """

    topics: Sequence[Annotated[bytes, msgspec.Meta(max_length=MAX_TOPIC_BYTES)]]
    indices: Sequence[Annotated[int, msgspec.Meta(ge=0)]]
    times: Sequence[Annotated[int, msgspec.Meta(ge=0, le=MAX_TIME)]]
    encodings: bytes
    contents: Sequence[bytes]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Columns).decode


def encode_bundle(columns: Columns) -> bytes:
    """Return a BUNDLE frame."""
    return WITH_NUMBER.pack(Kind.BUNDLE, len(columns.times)) + _encode(columns)


def read_bundle(frame: bytes) -> Columns:
    """Return the messages of a BUNDLE frame.

    Raises:
        ValueError: it is invalid.
    """
    if len(frame) > MAX_BUNDLE_BYTES:
        raise ValueError(f"a bundle of {len(frame)} bytes; the limit is {MAX_BUNDLE_BYTES}")
    try:
        columns = _decode(memoryview(frame)[WITH_NUMBER.size :])
        topics, indices, times, encodings, contents = columns
    except msgspec.MsgspecError as error:
        raise ValueError(f"an invalid bundle: {error}") from error
    count = WITH_NUMBER.unpack_from(frame)[1]
    if indices:
        has_topics = len(indices) == count and max(indices) < len(topics)
    else:  # Messages of a single topic need no indices.
        has_topics = len(topics) == 1
    has_all_rows = count == len(times) == len(encodings) == len(contents)
    if not (has_topics and has_all_rows and 0 < len(topics) <= count):
        raise ValueError("the columns of a bundle do not match")
    return columns
