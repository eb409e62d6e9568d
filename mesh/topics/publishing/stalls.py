"""The recent stalls of a publisher's event loop.

No subscriber can connect while the loop is blocked, so that time must not make a message too old for a replay.
"""

from __future__ import annotations

import asyncio
from collections import deque
from math import inf

from covey.timers import StallTimer

_CHECK_INTERVAL = 1.0
_MAX_STALLS = 128
"""The number of stalls that are remembered. They span more time than a subscriber on a slow path gets to connect."""


class StallLog:
    """Remembers when the event loop has stalled, and for how long."""

    def __init__(self) -> None:
        self._clock = asyncio.get_running_loop().time
        self._stalls: deque[tuple[float, float]] = deque(maxlen=_MAX_STALLS)
        """When each stall ended, and its length in seconds."""
        self._watched_until = -inf
        self._timer = StallTimer(_CHECK_INTERVAL, self._record, until=lambda: self._watched_until)

    def watch_for(self, seconds: float) -> None:
        """Record the stalls that begin within this time."""
        self._watched_until = self._clock() + seconds
        self._timer.start()

    def extend(self, seconds: float) -> float:
        """Return how many seconds one must go back to cover `seconds` in which the event loop was running."""
        now = self._clock()
        self._timer.check(now)
        for ended_at, stall in reversed(self._stalls):
            if now - ended_at > seconds:
                break
            seconds += stall
        return seconds

    def stop(self) -> None:
        """Stop recording stalls."""
        self._timer.stop()

    def _record(self, stall: float) -> None:
        self._stalls.append((self._clock(), stall))
