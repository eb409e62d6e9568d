"""Estimates how many messages a connection's unacknowledged bytes contain."""

from __future__ import annotations

from collections import deque
from itertools import pairwise

_MAX_SAMPLES = 256


class SendLog:
    """Running totals of the bytes and messages accepted by the kernel, sampled after each recent write."""

    def __init__(self) -> None:
        self._samples: deque[tuple[int, int]] = deque(maxlen=_MAX_SAMPLES)

    def record(self, size: int, messages: int) -> None:
        """Record the current totals."""
        self._samples.append((size, messages))

    def count_after(self, position: int) -> int:
        """Return how many messages end after a stream position, assuming equal sizes within each write."""
        for (begin, before), (end, after) in pairwise([(0, 0), *self._samples]):
            if position < end:
                arrived = before + (after - before) * (position - begin) // (end - begin)
                _, total = self._samples[-1]
                return max(0, total - arrived)
        return 0
