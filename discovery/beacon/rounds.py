"""Schedules the *rounds* of a small mesh, in which all nodes announce themselves at the same moment.

Waking a process costs more than reading a datagram. A node therefore pauses its reading when its round begins, and
reads the announcements of all others in one wake-up when the round ends. No clocks have to agree for that:

- A broadcast that arrives just before a node's round begins that round, so the fastest clock keeps all others in step.
- A node that keeps hearing the *leader* between its rounds moves them to the leader's. The leader is the neighbour with
  the highest uuid, because the one with the lowest also sends fillers.

Both rules only bring an announcement forward, so peers never wait longer than an interval for one.
"""

from collections.abc import Callable
from math import inf

from covey.util.rate_limits import TokenBucket

_DURATION = 0.03
"""The seconds of a round, at an interval of a second or more. A new node's broadcast, a report and thus a verdict may
wait that long."""
_MOVE_LIMIT = (1 / 30, 3.0)
"""Rate per second and burst of moves to the leader's round. Each costs up to one announcement, and a link that delays
broadcasts irregularly, such as Wi-Fi, would cause them all the time."""


class Rounds:
    """One node's rounds. All times are monotonic seconds.

    Args:
        interval: the time between rounds.
        leader_heard_at: returns when the leader was last heard; negative infinity if this node is the leader.

    Attributes:
        duration: for how long reading pauses in a round.
    """

    def __init__(self, interval: float, leader_heard_at: Callable[[], float]) -> None:
        self.duration = _DURATION * min(1.0, interval)
        self._interval = interval
        self._leader_heard_at = leader_heard_at
        self._next_at = inf
        self._first_stray_at = inf
        self._stray_leader_at = -inf
        """When the leader was heard between the previous two rounds; negative infinity if it was not."""
        self._move_limit = TokenBucket(*_MOVE_LIMIT)

    def is_due(self, now: float) -> bool:
        """Whether the next round begins about now."""
        return abs(now - self._next_at) <= self.duration

    def note_stray(self, now: float) -> None:
        """Note that a broadcast has arrived between two rounds."""
        self._first_stray_at = min(self._first_stray_at, now)

    def plan_next(self, now: float) -> float:
        """Return when the next round begins, for a node that announces itself now."""
        # A late timer must not shift the rounds, or the node would miss all later ones too.
        is_late = 0 < now - self._next_at < self._interval / 2
        began_at = self._next_at if is_late else now
        self._next_at = began_at + self._interval
        if self._should_follow_leader(now):
            self._next_at = min(self._next_at, self._stray_leader_at + self._interval)
        return self._next_at

    def _should_follow_leader(self, now: float) -> bool:
        """Return whether the leader was heard at the same moment in the last two gaps between rounds."""
        previous = self._stray_leader_at
        first_stray_at = self._first_stray_at
        self._stray_leader_at = -inf
        self._first_stray_at = inf
        if first_stray_at == inf:
            return False
        heard_at = self._leader_heard_at()
        if heard_at < first_stray_at:
            return False
        self._stray_leader_at = heard_at
        # A single time may be that of a ping, or of a late read.
        is_regular = abs(heard_at - previous - self._interval) <= self.duration
        return is_regular and self._move_limit.take(now)
