"""A clock that keeps running while the machine is suspended, and the steps of the wall clock that it reveals."""

import sys
import time
from collections.abc import Callable
from functools import partial

_MIN_STEP = 50_000_000
"""A smaller change in nanoseconds between the two clocks may be due to their coarse ticks on Windows."""

if sys.platform == "win32":

    def boot_time() -> float:
        """Return monotonic seconds, including those spent suspended."""
        return time.monotonic()

    def boot_counter() -> Callable[[], int]:
        """Return a function like `boot_time` with precise nanoseconds. It runs no Python code, to suit hot paths."""
        return time.perf_counter_ns  # Windows' performance counter includes standby and hibernation.

else:
    _CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC_RAW)  # Linux, macOS

    def boot_time() -> float:
        """Return monotonic seconds, including those spent suspended."""
        return time.clock_gettime(_CLOCK)

    def boot_counter() -> Callable[[], int]:
        """Return a function like `boot_time` with precise nanoseconds. It runs no Python code, to suit hot paths."""
        return partial(time.clock_gettime_ns, _CLOCK)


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
