"""Relates a monotonic counter to the system clock."""

import time
from collections.abc import Callable
from typing import Final

_EARLIEST_TIMESTAMP: Final = 10**18
"""A time in 2001. Timestamps cannot be negative, so those of a machine that has booted in 1970 begin here. Otherwise it
could not say that a value is older than its boot."""


def wall_clock_offset(counter: Callable[[], int]) -> int:
    """Return the nanoseconds that turn a reading of a monotonic counter into Unix time, for timestamps."""
    # A preemption between the two readings makes the difference too small.
    return max(max(time.time_ns(), _EARLIEST_TIMESTAMP) - counter() for _ in range(3))
