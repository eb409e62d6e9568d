"""Records the values that a broker has seen replaced, so that no wrong clock can make them current again. No I/O.

A value is recognized by its publisher and timestamp, which no later clock changes. One that another node has restored
is recognized by its data and its original timestamp, and last words after a death by their author.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Callable
from struct import Struct
from typing import Any, NamedTuple, Self
from uuid import UUID

from covey.bounded import BoundedTable
from covey.mesh.topics import current
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.wire import MAX_TIME

_MAX_TOPICS = 200_000
"""As many topics as can have a retained message or a tombstone."""
_MAX_PENDING = 50_000
"""The topics whose values from programs are remembered until a change replaces them."""
_MAX_PUBLISHERS = 8
"""The publishers of a topic that are remembered. A wrong clock usually misplaces only the recent changes."""
_CHECKED_BYTES = 4096
"""The checksum covers only the start of the data, so that large values cost no more time than small ones."""
_ENTRY = Struct("!16sqqI")
_DATED_ENTRY = Struct("!d16sqqI")


class Predecessor(NamedTuple):
    """A publisher's last value on a topic. It also stands for all earlier values of that publisher."""

    publisher: bytes
    published: int
    """Its timestamp in the mesh."""
    origin: int
    """The timestamp that a restored copy has, in nanoseconds."""
    checksum: int

    @classmethod
    def of_value(cls, value: TopicMessage[Any]) -> Self:
        """Return the entry for a value from the mesh."""
        if current.is_presumed(value):
            return cls.of_death(current.author_of(value))
        published = min(value.published, MAX_TIME)
        origin = current.marked_origin(value) or published
        return cls(value.publisher.uuid.bytes, published, origin, _checksum(value.data))

    @classmethod
    def of_message(cls, broker: UUID, published: int, at: float, payload: bytes) -> Self:
        """Return the entry for a retained message or deletion, which a broker keeps in the mesh."""
        # A broker notes the time just before it publishes.
        published = min(published + current.SAME_TIME_NS, MAX_TIME)
        return cls(broker.bytes, published, int(at * 1e9), _checksum(payload))

    @classmethod
    def of_death(cls, author: str) -> Self:
        """Return the entry for the last words of a dead node, whose uuid is given in hexadecimal.

        Their timestamp shows only when they were set, so they count as a publisher of their own.
        """
        digest = hashlib.blake2b(author.encode(), digest_size=16).digest()
        return cls(digest, 0, 0, _checksum(digest))

    def covers(self, other: Predecessor) -> bool:
        """Return whether another value is this one, a copy of it, or an earlier value of its publisher."""
        if other.publisher == self.publisher and other.published <= self.published:
            return True
        return other.checksum == self.checksum and abs(other.origin - self.origin) < current.SAME_TIME_NS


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

    def add(self, topic: str, new: Predecessor) -> None:
        """Record a value that is not newer than a topic's message or deletion."""
        entries = self._entries(topic)
        others = [entry for entry in entries if entry.publisher != new.publisher]
        is_known = any(
            entry == new or entry.published > new.published for entry in entries if entry not in others
        )
        if not is_known:
            self._set_entries(topic, [*others, new])

    def note_pending(self, topic: str, new: Predecessor, sent: float) -> None:
        """Note a value with its Unix time, although nothing may have replaced it yet."""
        others = [
            (date, entry) for date, entry in self._pending_of(topic) if entry.publisher != new.publisher
        ]
        self._set_pending(topic, [*others, (sent, new)])

    def replace_pending(self, topic: str, changed_at: float) -> None:
        """Record the pending values that are older than a change at a Unix time."""
        pending = self._pending_of(topic)
        for date, entry in pending:
            if date < changed_at:
                self.add(topic, entry)
        self._set_pending(topic, [(date, entry) for date, entry in pending if date >= changed_at])

    def withdraw_death(self, topic: str, author: UUID) -> None:
        """Forget the last words of a node, because it has returned."""
        death = Predecessor.of_death(author.hex)
        self._set_pending(topic, [(date, entry) for date, entry in self._pending_of(topic) if entry != death])
        entries = self._entries(topic)
        if death in entries:
            self._set_entries(topic, [entry for entry in entries if entry != death])

    def encode(self, topic: str) -> bytes:
        """Return the record of a topic for the file."""
        return self._recorded.get(hash(topic), b"")

    def restore(self, topic: str, encoded: bytes) -> None:
        """Take the record of a topic from the file. A damaged one is ignored."""
        if len(encoded) % _ENTRY.size == 0:
            self._recorded[hash(topic)] = encoded

    def _entries(self, topic: str) -> list[Predecessor]:
        return [Predecessor(*fields) for fields in _ENTRY.iter_unpack(self.encode(topic))]

    def _set_entries(self, topic: str, entries: list[Predecessor]) -> None:
        self._recorded[hash(topic)] = b"".join(_ENTRY.pack(*entry) for entry in entries[-_MAX_PUBLISHERS:])
        self._on_change(topic)

    def _pending_of(self, topic: str) -> list[tuple[float, Predecessor]]:
        encoded = self._pending.get(hash(topic), b"")
        return [(date, Predecessor(*fields)) for date, *fields in _DATED_ENTRY.iter_unpack(encoded)]

    def _set_pending(self, topic: str, pending: list[tuple[float, Predecessor]]) -> None:
        if not pending:
            self._pending.pop(hash(topic), None)
            return
        packed = (_DATED_ENTRY.pack(date, *entry) for date, entry in pending[-_MAX_PUBLISHERS:])
        self._pending[hash(topic)] = b"".join(packed)


def _checksum(data: bytes) -> int:
    return zlib.crc32(data[:_CHECKED_BYTES])
