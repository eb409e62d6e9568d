"""The recent stalls of a publisher's event loop.

No subscriber can connect while the loop is blocked, so that time must not make a message too old for a replay.
"""

from __future__ import annotations

import asyncio
from collections import deque
from math import inf

_TICK = 1.0
"""Seconds between checks. Only the lateness of a check shows, so up to this much of each stall goes unnoticed."""
_MAX_TICKS = 128
"""The number of checks that are remembered. They cover more time than a subscriber on a slow path gets to connect."""


class StallLog:
    """Measures stalls by how late a timer runs."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._ticks: deque[tuple[float, float]] = deque(maxlen=_MAX_TICKS)
        """When each check ran, and by how many seconds it was late."""
        self._timer: asyncio.TimerHandle | None = None
        self._due = inf
        """When the next check should run; infinite without a timer."""
        self._watched_until = -inf

    def watch_for(self, seconds: float) -> None:
        """Record the stalls that begin within this time. The timer then stops, so that an idle node can sleep."""
        self._watched_until = self._loop.time() + seconds
        if self._timer is None:
            self._schedule_tick()

    def extend(self, seconds: float) -> float:
        """Return how many seconds one must go back to cover `seconds` in which the event loop was running."""
        now = self._loop.time()
        seconds += self._lateness(
            now
        )  # Sockets and other timers may be served before the check that is overdue.
        for checked_at, lateness in reversed(self._ticks):
            if now - checked_at > seconds:
                break
            seconds += lateness
        return seconds

    def stop(self) -> None:
        """Stop recording stalls."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._due = inf

    def _schedule_tick(self) -> None:
        self._due = self._loop.time() + _TICK
        self._timer = self._loop.call_at(self._due, self._tick)

    def _tick(self) -> None:
        now = self._loop.time()
        self._ticks.append((now, self._lateness(now)))
        if now < self._watched_until:
            self._schedule_tick()
        else:
            self.stop()

    def _lateness(self, now: float) -> float:
        return max(0.0, now - self._due)
