"""Estimates the round-trip time to one node from datagrams, connections and the kernel. No I/O.

Timeouts use `recent`, which errs on the long side. The failure detector uses `rtt` and `distance`, which err on the
short side, so that one late reply does not delay a verdict.
"""

from math import inf

from covey.util.timeouts import SLOW_RTT

DISTANT_RTT = 0.1
"""The round trip, in seconds, above which a peer's distance noticeably delays the detection of its death. That is a
sixth of a probe's timeout. A LAN stays far below it, and so is spared the extra measurements."""
_RTT_SAMPLES = 8
"""The number of recent round trips that are kept. The fastest counts, because a loss or a busy peer prolongs single
ones."""
MAX_RTT = 4.0
"""Seconds at which a sample is capped. Timeouts are multiples of the round trip, so an outage must not count as one."""


class PathTiming:
    """The measurements of one path, in seconds."""

    round_trips: tuple[float, ...] = ()
    connect_time = 0.0
    """The seconds that the last direct connection took to open. This is the only measurement on a path that carries no
    datagrams."""
    _kernel_rtt = 0.0
    """The kernel's round trip on the last connection, unless that was slow. It backs up the datagrams' samples: queries
    that cross give none, and the reply to an earlier datagram gives one that is too short."""
    timed_at = -inf
    """When a round trip was last measured, or asked for."""
    fastest = 0.0
    """The fastest of the recent round trips."""
    rtt = 0.0
    """Like `fastest`, but 0 until there are two samples, since the first query is often lost or meets an overload."""

    @property
    def recent(self) -> float:
        """The current round trip, for timeouts. The slowest sample never counts, as a lost query prolongs one."""
        latest = min(self.round_trips[:2], default=self.connect_time)
        if latest < SLOW_RTT or len(self.round_trips) < 2:
            return max(latest, self._kernel_rtt)
        # On a slow path, use the second slowest sample. Fast ones mislead, because a full queue drains whenever TCP
        # backs off, and fills again within one handshake.
        return sorted(self.round_trips)[-2]

    @property
    def typical(self) -> float:
        """The median round trip; 0 with only one sample, which may have timed the reply to an earlier broadcast."""
        if len(self.round_trips) < 2:
            return 0.0
        return sorted(self.round_trips)[(len(self.round_trips) - 1) // 2]

    @property
    def shortest(self) -> float:
        """The shortest measurement of any kind; 0 without one. On a link, the only sample may be from a busy start."""
        if self.is_slow:
            return self.rtt
        return min(filter(None, (self.fastest, self._kernel_rtt, self.connect_time)), default=0.0)

    @property
    def is_timed(self) -> bool:
        """Whether a round trip has been measured."""
        return bool(self.round_trips)

    @property
    def is_known_fast(self) -> bool:
        """Whether a LAN's timeouts are known to suffice, so that their expiry is evidence."""
        return self.is_timed and self.recent <= SLOW_RTT

    @property
    def may_be_slow(self) -> bool:
        """Whether the only measurement is slow. The failure detector then still uses a LAN's times."""
        return not self.rtt and self.recent > SLOW_RTT

    @property
    def is_slow(self) -> bool:
        """Whether the path is confirmed to be slow."""
        return self.rtt > SLOW_RTT

    @property
    def distance(self) -> float:
        """The seconds of a reply's delay that are due to the path. One slow sample may be overload, and counts as 0."""
        if self.fastest > SLOW_RTT:
            return self.rtt
        return max(self.fastest, self._kernel_rtt)

    @property
    def has_all_samples(self) -> bool:
        """Whether a further round trip would replace an earlier one."""
        return len(self.round_trips) == _RTT_SAMPLES

    def accepted_after(self, seconds: float) -> None:
        """Record how long the node's port has taken to accept a connection."""
        self.connect_time = min(seconds, MAX_RTT)

    def timed(self, seconds: float | None, now: float) -> None:
        """Record a round trip, or with None that one is being measured."""
        self.timed_at = now
        if seconds is None:
            return
        # Lower `_kernel_rtt` to this sample, because the kernel's measurement may include time in a queue. The first
        # sample is not used for that, because it may be too short.
        if self.is_timed:
            self._kernel_rtt = min(self._kernel_rtt, seconds)
        self.round_trips = (min(seconds, MAX_RTT), *self.round_trips)[:_RTT_SAMPLES]
        self.fastest = min(self.round_trips)
        self.rtt = self.fastest if len(self.round_trips) > 1 else 0.0

    def timed_by_kernel(self, seconds: float, now: float) -> None:
        """Record the kernel's round trip. No busy process prolongs that, so one sample confirms a slow path."""
        if seconds <= SLOW_RTT:
            self._kernel_rtt = seconds
            return
        if self.rtt:
            return  # The path's round trip is confirmed already.
        if self.fastest > DISTANT_RTT:
            # Discard the only sample. It is too short if it timed the reply to a broadcast, or to a query for the
            # port's previous owner.
            self.round_trips = ()
        self.timed(seconds, now)
        self.rtt = self.fastest
