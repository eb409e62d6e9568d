"""Turns the store's contents into sightings, without I/O or a clock.

A record that disappears without a goodbye is not a departure: its lease expired, because its node died or lost contact
with the store. The node is reported as unreachable, and its peers determine which of the two happened.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from math import inf

from ..beacon.replay import ReplayGuard
from ..medium import Announcement
from ..record import Discard, Record
from ..sighting import Sighting
from .records import RecordCodec
from .wire import MAX_RECORDS, REPEAT_INTERVAL, KeyValue, RecordChange


class EtcdCore:
    """The records of one mesh in one store. Each call returns the sightings that result from it.

    Args:
        stale: called when a record was replaced by an older one.
    """

    def __init__(
        self,
        announcement: Announcement,
        codec: RecordCodec,
        *,
        limit: int = MAX_RECORDS,
        stale: Callable[[], None] | None = None,
    ) -> None:
        self._announcement = announcement
        self._codec = codec
        self.limit = limit
        self.known: OrderedDict[bytes, tuple[Sighting, float]] = OrderedDict()
        """Maps each key to another node's record and the time to repeat its sighting, ordered by that time."""
        self._replay = ReplayGuard(limit)
        self._stale = stale
        self.counts: Counter[str] = Counter()
        """Counts of records: found, lost without a goodbye, foreign, malformed, replayed, or too many (`overflow`)."""

    @property
    def is_full(self) -> bool:
        """Whether the maximum number of records is stored."""
        return len(self.known) >= self.limit

    def replace_all(self, entries: Iterable[KeyValue], now: float) -> list[Sighting]:
        """Handle the complete contents of the store; known records that are missing have disappeared."""
        vanished = set(self.known)
        sightings = []
        for entry in entries:
            vanished.discard(entry.key)
            sightings += self._handle_put(entry.key, entry.value, now)
        for key in vanished:
            self._handle_delete(key)
        return sightings

    def apply(self, change: RecordChange, now: float) -> list[Sighting]:
        """Handle one change."""
        if change.value is None:
            return self._handle_delete(change.key)
        return self._handle_put(change.key, change.value, now)

    def handle_timeout(self, now: float) -> list[Sighting]:
        """Return the sightings that are due to be repeated."""
        due = []
        while self.known:
            key, (sighting, repeat_at) = next(iter(self.known.items()))
            if repeat_at > now:
                break
            self.known[key] = (sighting, now + REPEAT_INTERVAL)
            self.known.move_to_end(key)
            due.append(sighting)
        return due

    def next_timeout(self) -> float:
        """Return when to call `handle_timeout`, in monotonic seconds, or infinity for never."""
        if not self.known:
            return inf
        _, repeat_at = next(iter(self.known.values()))
        return repeat_at

    def _handle_put(self, key: bytes, value: bytes, now: float) -> list[Sighting]:
        record = self._codec.decode(key, value)
        if isinstance(record, Discard):
            self.counts[record.value] += 1
            return []
        if record.uuid == self._announcement.uuid:
            return []
        again = key in self.known
        if record.sequence is not None and not self._replay.accept(record.uuid, record.sequence, again=again):
            self.counts["replayed"] += 1
            if self._stale is not None and self._replay.age(record.uuid, record.sequence):
                self._stale()
            return []
        return self._accept_record(key, record, now)

    def _accept_record(self, key: bytes, record: Record, now: float) -> list[Sighting]:
        sighting = Sighting(record.uuid, "etcd", record.endpoint, record.public_key)
        if sighting.is_departure:
            self.known.pop(key, None)
            return [sighting]
        if key not in self.known and len(self.known) >= self.limit:
            self.counts["overflow"] += 1
            return []
        if key not in self.known:
            self.counts["found"] += 1
        self.known[key] = (sighting, now + REPEAT_INTERVAL)
        self.known.move_to_end(key)
        return [sighting]

    def _handle_delete(self, key: bytes) -> list[Sighting]:
        known = self.known.pop(key, None)
        if known is None:
            return []
        self.counts["lost"] += 1
        sighting, _ = known
        return [Sighting(sighting.uuid, "etcd", None, sighting.public_key, out_of_reach=True)]
