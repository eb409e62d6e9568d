"""Small messages of any topics that were published in one turn, on their way into BUNDLE frames."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import compress, count
from operator import attrgetter, itemgetter
from typing import Final

import msgspec

from covey.transports.link import Message

from ..bundle import Columns, encode_bundle, read_bundle
from .topic import Topic

MAX_BUNDLED: Final = 2048
"""Messages of this many bytes travel in frames of their own. The cost of a frame hardly matters for them."""
_MAX_MESSAGES = 512
"""A larger bundle is no faster, and the replay buffer would evict too many messages at once."""
_encoded_name_of = attrgetter("encoded")


class Bundle(msgspec.Struct):
    """Messages in columns, in order of publication.

    Attributes:
        topics: the topic of each message.
        times: their timestamps.
        encodings: their encoding bytes, with flags.
        distinct: each topic once, in the order of their first messages.
    """

    topics: Sequence[Topic]
    times: Sequence[int]
    encodings: bytes
    data: Sequence[bytes]
    distinct: Sequence[Topic] = ()

    def __post_init__(self) -> None:
        self.distinct = self.distinct or [*dict.fromkeys(self.topics)]

    @classmethod
    def decode(cls, frame: bytes, distinct: Sequence[Topic]) -> Bundle:
        """Return the bundle that `encode` has turned into a frame."""
        _, indices, times, encodings, data = read_bundle(frame)
        return cls([distinct[index] for index in indices or bytes(len(times))], times, encodings, data)

    def frames(self) -> Iterator[tuple[int, Topic, Message, int]]:
        """Yield the timestamp, topic, MESSAGE frame and encoding byte of each message."""
        for topic, at, encoding, data in zip(self.topics, self.times, self.encodings, self.data, strict=True):
            yield at, topic, topic.frame(at, encoding, data), encoding

    def select(self, topics: set[Topic]) -> Bundle:
        """Return the messages of some topics."""
        mask = [*map(topics.__contains__, self.topics)]
        return Bundle(
            [*compress(self.topics, mask)],
            [*compress(self.times, mask)],
            bytes(compress(self.encodings, mask)),
            [*compress(self.data, mask)],
        )

    def parts(self, max_bytes: int) -> Iterator[tuple[Bundle, bytes]]:
        """Split it into bundles whose frames have at most `max_bytes`, and yield each with its frame."""
        size = len(self.times)
        if size > _MAX_MESSAGES or (len(frame := self.encode()) > max_bytes and size > 1):
            step = min(_MAX_MESSAGES, (size + 1) // 2)
            for at in range(0, size, step):
                part = slice(at, at + step)
                bundle = Bundle(self.topics[part], self.times[part], self.encodings[part], self.data[part])
                yield from bundle.parts(max_bytes)
        else:
            yield self, frame

    def encode(self) -> bytes:
        """Return the BUNDLE frame."""
        names, indices = [*map(_encoded_name_of, self.distinct)], ()
        if len(names) > 1:
            indices = itemgetter(*self.topics)(dict(zip(self.distinct, count())))
        return encode_bundle(Columns(names, indices, self.times, self.encodings, self.data))
