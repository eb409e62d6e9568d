"""A clock for arrival times that is unaffected by changes to the system clock."""

import time

from covey.system.suspend_clock import boot_counter

_elapsed = boot_counter()
_OFFSET = time.time_ns() - _elapsed()


def steady_time() -> int:
    """Return Unix time in nanoseconds, anchored to the system clock at program start."""
    return _OFFSET + _elapsed()
