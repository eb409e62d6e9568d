"""A clock that keeps running while the machine is suspended."""

from __future__ import annotations

import sys
import time

if sys.platform == "win32":

    def boot_time() -> float:
        """Return monotonic seconds, including those spent suspended."""
        return time.monotonic()

else:
    _CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC_RAW)  # Linux, macOS

    def boot_time() -> float:
        """Return monotonic seconds, including those spent suspended."""
        return time.clock_gettime(_CLOCK)
