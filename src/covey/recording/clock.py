"""A clock for arrival times that is unaffected by changes to the system clock."""

from __future__ import annotations

import sys
import time


def _elapsed() -> int:
    """Return monotonic nanoseconds, including time spent suspended."""
    if sys.platform != "win32":
        for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW"):  # Linux, macOS
            if hasattr(time, name):
                return time.clock_gettime_ns(getattr(time, name))
    return time.monotonic_ns()


_OFFSET = time.time_ns() - _elapsed()


def steady_time() -> int:
    """Return Unix time in nanoseconds, anchored to the system clock at program start."""
    return _OFFSET + _elapsed()
