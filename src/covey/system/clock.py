"""A clock that keeps running while the machine is suspended, and the steps of the wall clock that it reveals."""

from __future__ import annotations

import sys
import time

_MIN_STEP = 50_000_000
"""A smaller change in nanoseconds between the two clocks may be due to their coarse ticks on Windows."""

if sys.platform == "win32":

    def boot_time() -> float:
        """Return monotonic seconds, including those spent suspended."""
        return time.monotonic()

else:
    _CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC_RAW)  # Linux, macOS

    def boot_time() -> float:
        """Return monotonic seconds, including those spent suspended."""
        return time.clock_gettime(_CLOCK)


class ClockSteps:
    """Notices when the wall clock is set. A suspension of the machine does not count."""

    __slots__ = ("_offset", "_total")

    def __init__(self) -> None:
        self._offset = _measure_offset()
        self._total = 0

    def total(self) -> int:
        """Return the nanoseconds by which the clock was set forward since this was created. Only a step changes it."""
        if abs(_read_offset() - self._offset - self._total) > _MIN_STEP:
            total = _measure_offset() - self._offset
            if abs(total - self._total) > _MIN_STEP:
                self._total = total
        return self._total


def _read_offset() -> int:
    return time.time_ns() - int(1e9 * boot_time())


def _measure_offset() -> int:
    # A preemption between the two readings makes the difference too small.
    return max(_read_offset(), _read_offset(), _read_offset())
