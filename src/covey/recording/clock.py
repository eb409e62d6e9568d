"""The time at which messages arrive, which corrections of the machine's clock do not change."""

from __future__ import annotations

import sys
import time


def _elapsed() -> int:
    """Return nanoseconds that pass also while the machine is suspended."""
    if sys.platform != "win32":
        for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW"):  # Linux, macOS
            if hasattr(time, name):
                return time.clock_gettime_ns(getattr(time, name))
    return time.monotonic_ns()


_BEGIN = time.time_ns() - _elapsed()


def steady_time() -> int:
    """Return Unix nanoseconds, by the machine's clock at the start of the program."""
    return _BEGIN + _elapsed()
