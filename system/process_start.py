"""When this process started. `covey` imports this first, because most systems allow only an estimate at that time."""

from __future__ import annotations

import os
import sys
import time

_START_FIELD = 19
"""The index of `starttime` among the fields of /proc/self/stat that follow the program's name."""


def _age() -> float:
    """Return the seconds for which this process has existed at least."""
    computed = time.thread_time()
    if sys.platform != "linux":
        return computed
    try:
        with open("/proc/self/stat", "rb") as file:
            ticks = int(file.read().rpartition(b")")[2].split()[_START_FIELD])
    except OSError:  # A sandbox may hide /proc.
        return computed
    started_by = (ticks + 1) / os.sysconf("SC_CLK_TCK")  # The kernel rounds down.
    return max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - started_by)


# The age is read first, so that a delay between the two readings cannot make the start earlier.
_age_at_import = _age()
_started_at = time.monotonic() - _age_at_import


def process_started_at() -> float:
    """Return the monotonic time at which this process started, or a slightly later one."""
    return _started_at


def _reset_after_fork() -> None:
    global _started_at
    _started_at = time.monotonic()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
