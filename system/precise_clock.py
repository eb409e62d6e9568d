"""Clocks that are precise on all systems.

On Windows before Python 3.13, `time.time` and `time.monotonic` advance in steps of 16 ms; `time.perf_counter` does not.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Final

MONOTONIC_STEP: Final = time.get_clock_info("monotonic").resolution
"""Seconds by which `time.monotonic` may lag."""
TWO_TICKS_MS: Final = int(2 * MONOTONIC_STEP * 1000)
"""Whole milliseconds by which the clocks at both ends of a connection may lag together; 0 if they are precise."""
_UNIX_EPOCH: Final = 116_444_736_000_000_000
"""The start of 1970 in Windows' units of 100 ns."""
_EARLIEST_TIMESTAMP: Final = 10**18
"""A time in 2001. Timestamps cannot be negative, so those of a machine that has booted in 1970 begin here. Otherwise it
could not say that a value is older than its boot."""


def precise_time_ns() -> int:
    """Return the Unix time in nanoseconds, which is never earlier than a preceding `time.time`."""
    if sys.platform != "win32":
        return time.time_ns()
    import ctypes

    now = ctypes.c_uint64()
    ctypes.windll.kernel32.GetSystemTimePreciseAsFileTime(ctypes.byref(now))
    return 100 * (now.value - _UNIX_EPOCH)


def wall_clock_offset(counter: Callable[[], int]) -> int:
    """Return the nanoseconds that turn a reading of a monotonic counter into Unix time, for timestamps."""
    # A preemption between the two readings makes the difference too small.
    return max(max(precise_time_ns(), _EARLIEST_TIMESTAMP) - counter() for _ in range(3))
