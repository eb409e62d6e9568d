"""Small messages of any topics that were published in one turn, on their way into BUNDLE frames."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import compress, count
from typing import Final

import msgspec

from covey.transports.link import Message

from ..bundle import Columns, encode_bundle
from .topic import Topic

MAX_BUNDLED: Final = 2048
"""Messages of this many bytes travel in frames of their own. The cost of a frame hardly matters for them."""
_MAX_MESSAGES = 512
"""A larger bundle is no faster, and the replay buffer would evict too many messages at once."""


class Bundle(msgspec.Struct):
    """Messages in columns, in order of publication.

    Attributes:
        times: their timestamps.
        encodings: their encoding bytes, with flags.
    """

    topics: Sequence[Topic]
    times: Sequence[int]
    encodings: bytes
    data: Sequence[bytes]

    def __len__(self) -> int:
        return len(self.times)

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
        if len(self) > _MAX_MESSAGES or (len(frame := self.encode()) > max_bytes and len(self) > 1):
            step = min(_MAX_MESSAGES, (len(self) + 1) // 2)
            for at in range(0, len(self), step):
                part = slice(at, at + step)
                bundle = Bundle(self.topics[part], self.times[part], self.encodings[part], self.data[part])
                yield from bundle.parts(max_bytes)
        else:
            yield self, frame

    def encode(self) -> bytes:
        """Return the BUNDLE frame."""
        numbers = dict(zip(dict.fromkeys(self.topics), count()))
        indices = [*map(numbers.__getitem__, self.topics)] if len(numbers) > 1 else ()
        names = [topic.encoded for topic in numbers]
        return encode_bundle(Columns(names, indices, self.times, self.encodings, self.data))
