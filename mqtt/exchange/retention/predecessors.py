"""Records the values that a broker has seen replaced, so that no wrong clock can make them current again. No I/O.

A value is recognized by its publisher and timestamp, which no later clock changes. One that another node has restored
is recognized by its data and its original timestamp, and last words after a death by their author.
"""

import zlib
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any, NamedTuple, Self
from uuid import UUID

from covey.mesh.topics.message import TopicMessage, all_properties
from covey.mesh.topics.state.dates import SAME_TIME_NS
from covey.mesh.topics.state.marks import MQTT_RETAIN, RESTORED, author_of, is_presumed, marked_origin
from covey.mesh.topics.wire import MAX_TIME
from covey.util.bounded import BoundedTable

from ..times import Date, Origin, StatementTime, Timestamp

_MAX_TOPICS = 200_000
"""The most topics that have a record: as many as can have a retained message or a tombstone."""
_MAX_PENDING = 50_000
"""The topics whose values from programs are remembered until a change replaces them."""
_MAX_PUBLISHERS = 8
"""The publishers of a topic that are remembered. A wrong clock usually misplaces only the recent changes."""
_CHECKED_BYTES = 4096
"""The checksum covers only the start of the data, so that large values cost no more time than small ones."""
_FLOAT_PRECISION = 500
"""Nanoseconds by which a timestamp can change as a float. Two changes of a topic are further apart."""
_ENTRY = Struct("!16s?qqI?")
_DATED_ENTRY = Struct("!16s?qqI?d")
_SOURCE_SIZE = 17
"""An entry begins with its source, which is the publisher and `is_death`. A topic has one entry for each source."""


class Predecessor(NamedTuple):
    """A publisher's last value on a topic. It also stands for all earlier values of that publisher."""

    publisher: bytes
    is_death: bool
    """Whether the value is the last words of a dead node. Their timestamp shows only when they were registered, so they
    are recognized by `publisher` alone."""
    published: int = 0
    """The value's timestamp, as in `TopicMessage.published`."""
    origin: int = 0
    """The timestamp that a restored copy has, in nanoseconds."""
    checksum: int = 0
    may_be_copy: bool = False
    """Whether the value was restored, or comes from a broker. If neither of two values may be a copy, they are distinct
    even with the same data and time."""

    @classmethod
    def of_value(cls, value: TopicMessage[Any]) -> Self:
        """Return the entry for a value from the mesh."""
        published = min(value.published, MAX_TIME)
        origin = published
        may_be_copy = False
        if marks := all_properties(value):
            if is_presumed(value):
                return cls.of_death(_author_of(value))
            origin = marked_origin(value) or published
            may_be_copy = RESTORED in marks or MQTT_RETAIN in marks
        return cls(value.publisher.uuid.bytes, False, published, origin, _checksum(value.data), may_be_copy)

    @classmethod
    def of_message(
        cls, broker: UUID, published: Timestamp, origin: Origin | StatementTime, payload: bytes
    ) -> Self:
        """Return the entry for a retained message or deletion, which a broker keeps in the mesh."""
        # A broker reads `published` just before it publishes, so the real timestamp is slightly later.
        latest = min(published + SAME_TIME_NS, MAX_TIME)
        return cls(broker.bytes, False, latest, int(origin * 1e9), _checksum(payload))

    @classmethod
    def of_death(cls, author: UUID) -> Self:
        """Return the entry for the last words of a dead node."""
        return cls(author.bytes, is_death=True)

    def covers(self, other: Predecessor) -> bool:
        """Return whether another value is this one, a copy of it, or an earlier value of its publisher."""
        if self.is_death or other.is_death:
            return other == self
        if other.publisher == self.publisher and other.published <= self.published:
            return True
        looks_alike = other.checksum == self.checksum and abs(other.origin - self.origin) < SAME_TIME_NS
        return looks_alike and (self.may_be_copy or other.may_be_copy)


class Predecessors:
    """For each topic, the values that have led up to its retained message or deletion, including that one.

    Args:
        on_change: called with a topic whose record has changed.
    """

    def __init__(self, on_change: Callable[[str], None]) -> None:
        self._on_change = on_change
        # The keys are the hashes of the topics and the values are packed, so that the tables take little memory.
        self._recorded: BoundedTable[int, bytes] = BoundedTable(_MAX_TOPICS)
        self._pending: BoundedTable[int, bytes] = BoundedTable(_MAX_PENDING)

    def __contains__(self, value: TopicMessage[Any]) -> bool:
        candidate = Predecessor.of_value(value)
        return any(entry.covers(candidate) for entry in self._entries(value.topic))

    def _entries(self, topic: str) -> Iterator[Predecessor]:
        return map(Predecessor._make, _ENTRY.iter_unpack(self.encode(topic)))

    def has_message(self, topic: str, origin: Origin | StatementTime, payload: bytes) -> bool:
        """Return whether the record has a message with this original timestamp and payload."""
        checksum = _checksum(payload)
        return any(
            abs(entry.origin - origin * 1e9) < _FLOAT_PRECISION and entry.checksum == checksum
            for entry in self._entries(topic)
        )

    def add(self, topic: str, new: Predecessor) -> None:
        """Record a value that is not newer than a topic's message or deletion."""
        packed = _ENTRY.pack(*new)
        others, previous = _split(self.encode(topic), packed)
        if previous:
            _, _, published, *_ = _ENTRY.unpack(previous)
            if previous == packed or published > new.published:
                return
        self._recorded[hash(topic)] = others + packed
        self._on_change(topic)

    def note_pending(self, topic: str, new: Predecessor, sent: Date) -> None:
        """Note a value with its Unix time, although nothing may have replaced it yet."""
        packed = _DATED_ENTRY.pack(*new, sent)
        others, _ = _split(self._pending.get(hash(topic), b""), packed)
        self._pending[hash(topic)] = others + packed

    def replace_pending(self, topic: str, changed_at: Date) -> None:
        """Record the pending values that are older than a change at a Unix time."""
        for *fields, sent in _DATED_ENTRY.iter_unpack(self._pending.pop(hash(topic), b"")):
            if sent < changed_at:
                self.add(topic, Predecessor(*fields))
            else:
                self.note_pending(topic, Predecessor(*fields), sent)

    def dead_authors(self, topic: str) -> list[UUID]:
        """Return the nodes whose last words on a topic were replaced."""
        return [UUID(bytes=entry.publisher) for entry in self._entries(topic) if entry.is_death]

    def withdraw_death(self, topic: str, author: UUID) -> None:
        """Forget the last words of a node, because it has returned."""
        death = Predecessor.of_death(author)
        others, pending = _split(self._pending.get(hash(topic), b""), _DATED_ENTRY.pack(*death, 0.0))
        if pending:
            self._pending[hash(topic)] = others
        others, recorded = _split(self.encode(topic), _ENTRY.pack(*death))
        if recorded:
            self._recorded[hash(topic)] = others
            self._on_change(topic)

    def spare(self, topic: str, origin: Origin) -> None:
        """Stop treating a program's value as replaced, because only the broker's copy of it has expired."""
        others = (
            entry for entry in self._entries(topic) if abs(entry.origin - origin * 1e9) >= _FLOAT_PRECISION
        )
        self._recorded[hash(topic)] = b"".join(_ENTRY.pack(*entry) for entry in others)

    def encode(self, topic: str) -> bytes:
        """Return the record of a topic."""
        return self._recorded.get(hash(topic), b"")

    def restore(self, topic: str, encoded: bytes) -> None:
        """Take a record that `encode` has returned. A damaged one from the file is ignored."""
        if len(encoded) % _ENTRY.size == 0:
            self._recorded[hash(topic)] = encoded


def _split(entries: bytes, new: bytes) -> tuple[bytes, bytes]:
    """Return the packed entries that stay when a new one is added, and the previous entry of its source, if any.

    The function runs for every retained message and kept value, so it unpacks nothing.
    """
    size = len(new)
    source = new[:_SOURCE_SIZE]
    for start in range(0, len(entries), size):
        if entries.startswith(source, start):
            return entries[:start] + entries[start + size :], entries[start : start + size]
    return entries[-(_MAX_PUBLISHERS - 1) * size :], b""


def _author_of(will: TopicMessage[Any]) -> UUID:
    try:
        return UUID(author_of(will))
    except ValueError:  # Any publisher can set the author's mark, so it may be no valid uuid.
        return will.publisher.uuid


def _checksum(data: bytes) -> int:
    return zlib.crc32(data[:_CHECKED_BYTES])
