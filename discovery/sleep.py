"""Detects that the machine was suspended, by comparing two clocks, only one of which advances during suspend."""

import sys
import time
from collections.abc import Callable

_MIN_SUSPEND = 1.0
"""Minimum difference in seconds that counts as a suspend. Smaller ones are caused by scheduling."""


class SleepDetector:
    """Compares a clock that stops during suspend with one that does not.

    Setting the system time affects neither. A stopped process (SIGSTOP) does not count, as both clocks advance.
    """

    __slots__ = ("_clocks", "_gap")

    def __init__(self, clocks: Callable[[], tuple[float, float]] | None = None) -> None:
        self._clocks = clocks or _clocks
        self._gap = self._difference()

    def slept(self) -> float:
        """Return the seconds that the machine has spent suspended since the last call."""
        gap = self._gap
        self._gap = self._difference()
        sleep = self._gap - gap
        return sleep if sleep >= _MIN_SUSPEND else 0.0

    def _difference(self) -> float:
        awake, total = self._clocks()
        return total - awake


def _clocks() -> tuple[float, float]:
    """Return the clock that stops during suspend and the one that does not, in seconds."""
    if sys.platform == "win32":
        import ctypes

        count = ctypes.c_ulonglong()  # units of 100 ns
        ctypes.windll.kernel32.QueryUnbiasedInterruptTime(ctypes.byref(count))
        return count.value / 1e7, time.monotonic()
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_UPTIME_RAW), time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
    return time.monotonic(), time.clock_gettime(time.CLOCK_BOOTTIME)
