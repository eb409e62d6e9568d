"""The timers of all peers in one heap, so that a wake-up costs the same in a mesh of any size."""

from heapq import heappop, heappush
from itertools import count
from math import inf

from .record import PeerRecord

_MIN_COMPACTION_SIZE = 256
"""A moved timer leaves its old entry in the heap. Up to this size, removing those would cost more than it saves."""


class TimerHeap:
    """One timer per record. `due` is authoritative: entries of the heap that differ from it are skipped."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, PeerRecord]] = []
        self.due: dict[PeerRecord, float] = {}
        self._order = count()

    def set(self, record: PeerRecord, due: float) -> None:
        """Set or move the timer of a record; infinity cancels it."""
        if due == inf:
            self.due.pop(record, None)
        elif due != self.due.get(record):
            self.due[record] = due
            heappush(self._heap, (due, next(self._order), record))
            if len(self._heap) > max(_MIN_COMPACTION_SIZE, 2 * len(self.due)):
                self._heap = sorted((at, next(self._order), other) for other, at in self.due.items())

    def next_due(self) -> float:
        """Return the time of the earliest timer, or infinity."""
        heap = self._heap
        while heap:
            due, _, record = heap[0]
            if due == self.due.get(record):
                return due
            heappop(heap)
        return inf

    def pop_due(self, now: float) -> list[PeerRecord]:
        """Clear the timers that have expired, and return their records."""
        expired = []
        while self.next_due() <= now:
            _, _, record = heappop(self._heap)
            expired.append(record)
            del self.due[record]
        return expired
