"""Decides how long a silent peer is kept although its pings and probes fail.

Its process may be stopped, either node may be roaming, or its own topics may be filling the link.
"""

from collections.abc import Callable
from math import inf
from uuid import UUID

from ..peer import Timings
from .ping_schedule import SUSPECT_AFTER, PingSchedule
from .record import PeerRecord


class GracePeriods:
    """Computes the times for one node's failure detector. All times are monotonic seconds.

    Args:
        dead_after: the intervals of silence after which a peer without a grace period is declared dead.
        published_at: returns when a peer's topics last delivered a frame that had not waited for this node.

    Attributes:
        own_silence: the seconds for which this node has announced that it may be cut off.
    """

    def __init__(
        self,
        timings: Timings,
        schedule: PingSchedule,
        dead_after: float,
        published_at: Callable[[UUID], float],
    ) -> None:
        self.own_silence = 0.0
        self._published_at = published_at
        self._timings = timings
        self._schedule = schedule
        self._dead_after = dead_after

    def allowed_silence(self, record: PeerRecord) -> float:
        """Return the seconds for which a peer may be silent, because either node may be roaming; 0 by default."""
        return max(self._timings.min_expired, self.own_silence, record.announced_expired)

    def stall_time(self, record: PeerRecord) -> float:
        """Return the seconds for which a stopped or busy peer is kept: a minute by default, as its process exists."""
        return self.stall_time_for(record.announced_expired)

    def stall_time_for(self, announced_expired: float) -> float:
        """Like `stall_time`, for a member that has announced `announced_expired` seconds of allowed silence."""
        return 2 * max(self._timings.expired, announced_expired)

    def applies_to(self, record: PeerRecord, now: float) -> bool:
        """Whether a peer may be roaming, or its link is congested."""
        return self.allowed_silence(record) > 0 or now < self._congested_until(record)

    def ends_at(self, record: PeerRecord) -> float:
        """Return until when roaming or congestion may explain a peer's silence."""
        silent_since = record.health.silent_since
        allowed = self.allowed_silence(record)
        # The allowed silence restarts when another member hears the peer, but never lasts beyond `stall_time`.
        excused_until = min(record.silence.indirect_ack_at + allowed, silent_since + self.stall_time(record))
        return max(silent_since + allowed, excused_until, self._congested_until(record))

    def _congested_until(self, record: PeerRecord) -> float:
        """Return until when a silent peer is kept because its topics arrive, and may crowd out all replies."""
        silent_since = record.health.silent_since
        interval = self._schedule.interval(record)
        published_at = self._published_at(record.uuid)
        if published_at <= silent_since + SUSPECT_AFTER * interval:
            # Only frames that arrived well after the silence began count, because a machine that vanishes has usually
            # published a little after its last datagram.
            return -inf
        until = published_at + max(self._dead_after * interval, self.allowed_silence(record))
        return min(until, silent_since + self.stall_time(record))
