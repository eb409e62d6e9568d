"""Expires many calls with one timer, because nearly all of them end long before their deadline."""

import asyncio
from collections.abc import Callable
from math import inf

from covey.util.cycles import weakly
from covey.util.timers import EarliestTimer

_SCAN_PAUSE = 1e-6
"""Minimum seconds between two scans, per watched item, so that scanning takes only a fraction of the CPU time."""


class Deadlines[T]:
    """Calls `expire` with each item that is still there at its deadline, a time of the event loop."""

    def __init__(self, expire: Callable[[T], None]) -> None:
        self._expire = expire
        self._items: dict[T, float] = {}
        self._timer = EarliestTimer(weakly(self._scan))
        self._due = inf
        self._loop = asyncio.get_running_loop()

    def add(self, item: T, deadline: float) -> None:
        """Watch an item; an infinite deadline never expires."""
        self._items[item] = deadline
        if deadline < self._due:
            self._due = deadline
            self._timer.set(deadline)

    def __contains__(self, item: T) -> bool:
        return item in self._items

    def discard(self, item: T) -> None:
        """Stop watching an item."""
        self._items.pop(item, None)

    def close(self) -> None:
        """Stop the timer."""
        self._items.clear()
        self._timer.cancel()

    def _scan(self) -> None:
        # A coarse clock may run the timer early, so treat the due time as reached.
        now = max(self._loop.time(), self._due)
        expired = [item for item, deadline in self._items.items() if deadline <= now]
        for item in expired:
            del self._items[item]
        earliest = min(self._items.values(), default=inf)
        self._due = max(earliest, now + _SCAN_PAUSE * len(self._items))
        self._timer.set(self._due)
        for item in expired:
            self._expire(item)
