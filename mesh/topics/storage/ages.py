"""How long messages have been stored, whatever the clocks of machines say.

A clock may be wrong when a keeper starts, and is set later. So ages count the time for which the machine runs. Between
two runs of a keeper, the clock and the uptime must agree that time has passed.
"""

from __future__ import annotations

import time
from typing import NamedTuple, Self


class Moment(NamedTuple):
    """A moment in the life of a file. Milliseconds."""

    run: int
    """For how long machines have run with the file."""
    time: int
    """By the clock, since 1970."""
    uptime: int
    """Since the machine started."""

    @classmethod
    def now(cls, run: int = 0) -> Self:
        """Return this moment."""
        return cls(run, time.time_ns() // 1_000_000, time.monotonic_ns() // 1_000_000)

    def later(self, now: Moment) -> Moment:
        """Return `now` with the time for which the machine certainly ran since this moment, which another keeper saw.

        After a restart of the machine, that is at most its uptime.
        """
        by_uptime = now.uptime - self.uptime if now.uptime >= self.uptime else now.uptime
        return now._replace(run=self.run + max(0, min(now.time - self.time, by_uptime)))
