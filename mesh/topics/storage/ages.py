"""Measures the age of stored messages without trusting the wall clock.

The clock may be wrong when a keeper starts, and be corrected later. Ages therefore count only the time for which the
machine was running. Between two runs of a keeper, both the clock and the uptime must show that time has passed.
"""

from __future__ import annotations

import time
from typing import NamedTuple, Self


class Moment(NamedTuple):
    """A timestamp in a keeper's file, according to several clocks. All fields are in milliseconds."""

    run: int
    """Total running time of the machines that have used the file."""
    time: int
    """Unix time."""
    uptime: int
    """Time since the machine booted."""

    @classmethod
    def now(cls, run: int = 0) -> Self:
        """Return the current moment."""
        return cls(run, time.time_ns() // 1_000_000, time.monotonic_ns() // 1_000_000)

    def later(self, now: Moment) -> Moment:
        """Return `now` with its `run` advanced by the time that the machine is known to have run since this moment.

        After a reboot, that is at most the uptime.
        """
        has_rebooted = now.uptime < self.uptime
        by_uptime = now.uptime if has_rebooted else now.uptime - self.uptime
        by_clock = max(0, now.time - self.time)  # The clock may have been set back.
        return now._replace(run=self.run + min(by_clock, by_uptime))
