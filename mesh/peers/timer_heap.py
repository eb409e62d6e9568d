"""The timers of all peers in one heap, so that a wake-up costs the same in a mesh of any size."""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from itertools import count
from math import inf

from .record import PeerRecord

_MIN_COMPACTION_SIZE = 256


class TimerHeap:
    """One timer per record. `PeerRecord.due` is authoritative: entries that differ from it are skipped."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, PeerRecord]] = []
        self._order = count()
        self._compact_at = _MIN_COMPACTION_SIZE

    def __len__(self) -> int:
        return len(self._heap)

    def set(self, record: PeerRecord, due: float) -> None:
        """Set or move the timer of a record; infinity cancels it."""
        if due == record.due:
            return
        record.due = due
        if due < inf:
            heappush(self._heap, (due, next(self._order), record))
        if len(self._heap) > self._compact_at:
            self._compact()

    def next_due(self) -> float:
        """Return the time of the earliest timer, or infinity."""
        heap = self._heap
        while heap and heap[0][0] != heap[0][2].due:
            heappop(heap)
        return heap[0][0] if heap else inf

    def pop_due(self, now: float) -> list[PeerRecord]:
        """Clear the timers that have expired, and return their records."""
        expired = []
        while self.next_due() <= now:
            record = heappop(self._heap)[2]
            record.due = inf
            expired.append(record)
        return expired

    def _compact(self) -> None:
        self._heap = list({entry[2]: entry for entry in self._heap if entry[0] == entry[2].due}.values())
        heapify(self._heap)
        self._compact_at = max(_MIN_COMPACTION_SIZE, 2 * len(self._heap))
