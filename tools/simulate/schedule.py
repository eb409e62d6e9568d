"""The clock and event queue of a simulation."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any


class Schedule:
    """An event queue that runs callbacks in time order, and in FIFO order for equal times."""

    def __init__(self) -> None:
        self.now = 0.0
        self._sequence = count()
        self._planned: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []

    def at(self, time: float, callback: Callable[..., None], *arguments: object) -> None:
        """Schedule a callback."""
        heappush(self._planned, (max(time, self.now), next(self._sequence), callback, arguments))

    def after(self, delay: float, callback: Callable[..., None], *arguments: object) -> None:
        """Schedule a callback `delay` seconds from now."""
        self.at(self.now + delay, callback, *arguments)

    def run(self, until: float) -> None:
        """Run all callbacks that are due by `until`."""
        while self._planned and self._planned[0][0] <= until:
            self.now, _, callback, arguments = heappop(self._planned)
            callback(*arguments)
        self.now = until
