"""Compares a feed with the connections that it replaces, so that it gives up before it delivers later than they would.

Connections would go on sending while a feed waits for a report, or for the publisher's event loop. So the feed falls
behind whenever it has frames queued and its link is idle. While it keeps the link busy it gains, because connections
would have to share the link among their copies, unless other traffic leaves it less than one of those would get.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import exp, inf
from typing import Final, NamedTuple

MAX_DELAY: Final = 0.35
"""Seconds by which a feed may fall behind. The rest of the promised half second is for the change of transport."""
_RECOVERY_TIME: Final = 0.2
"""Seconds that a feed gets to catch up after the members that held it back have left."""
_MAX_LEAD: Final = 2.0
"""Seconds of lead that a feed may spend later. The estimate is too rough to be trusted for longer."""
_MAX_CPU_GAIN: Final = 4.0
"""Copies cost the publisher's processor less than they cost the link."""
_MIN_CPU_RATE: Final = 50e6
"""Bytes per second. If sending took longer, the process was preempted, which would have delayed connections alike."""
PAUSE: Final = 0.06
"""A feed that is waiting gets a turn more often than this, unless the event loop is blocked."""
MAX_TIMER_DELAY: Final = 0.15
"""A timer that is later than this shows that the program blocks its event loop."""
_MINOR_SHARE, _SHARED_RESERVE = 0.5, 0.1
"""A feed with a smaller share of its link gives up this many seconds earlier, because the rest will be slow too."""
_SHARE_MEMORY: Final = 0.5
"""The time constant, in seconds, of the average that gives a feed's share of its link."""


class Flow(NamedTuple):
    """A connection or a feed: the bytes that it has sent so far, and the number of subscribers that it serves."""

    sent: int
    subscribers: int


class LinkShare:
    """Measures how a feed with a queue shares its link with the publisher's other traffic.

    Attributes:
        fraction: the feed's part of the bytes.
        rivals: the number of other subscribers that compete for the link. Light traffic counts in part.
        sampled_at: the time of the last sample.
    """

    def __init__(self) -> None:
        self.reset()

    @property
    def is_minor(self) -> bool:
        """Whether other traffic takes most of the link."""
        return self.fraction < _MINOR_SHARE

    def reset(self) -> None:
        """Start again, because a feed that had no queue, or was held up, took less than it could get."""
        self.fraction, self.rivals, self.sampled_at = 1.0, 0.0, 0.0
        self._totals: dict[object, int] = {}
        self._recent: dict[object, float] = {}

    def record(self, now: float, flows: Mapping[object, Flow], own: object) -> None:
        """Add a sample of all flows on the link, including the feed's `own`."""
        weight, before = exp(min(0.0, self.sampled_at - now) / _SHARE_MEMORY), self._totals
        self.sampled_at = now
        # A feed's total can fall, because the kernel includes its own overhead in what waits for the link.
        self._totals = {key: max(flow.sent, before.get(key, flow.sent)) for key, flow in flows.items()}
        self._recent = recent = {
            key: weight * self._recent.get(key, 0.0) + total - before.get(key, total)
            for key, total in self._totals.items()
        }
        if (sent := recent.get(own, 0.0)) > 0:
            self.fraction = sent / sum(recent.values())
            others = (key for key in flows if key is not own)
            self.rivals = sum(flows[key].subscribers * min(1.0, recent[key] / sent) for key in others)


class Pace:
    """An estimate of how much later than the members' connections a feed delivers.

    The owner brackets each attempt to send with `resume` and `suspend`.

    Attributes:
        delay: the estimate in seconds; negative if the feed is ahead.
        is_too_slow: whether the feed must give up.
        is_waiting: whether the last attempt to send left frames in its queue.
        is_recovering: whether it has yet to catch up after a member that held it back has left.
        share: the owner updates this while the feed has a queue.
    """

    def __init__(self, now: float) -> None:
        self.delay = self._paused = 0.0
        self.is_too_slow = self.is_waiting = self.is_recovering = False
        self._at, self._gain = now, 1.0
        self._share_distorted_until = -inf
        self.share = LinkShare()

    @property
    def is_ahead(self) -> bool:
        """Whether connections would be well behind by now."""
        return self.delay < -MAX_DELAY

    @property
    def blames_event_loop(self) -> bool:
        """Whether the publisher itself caused most of the delay."""
        return 2 * self._paused > self.delay

    @property
    def is_outpaced(self) -> bool:
        """Whether the feed gets less of a busy link than each of its members' connections would."""
        return self._gain < 1

    def forgive(self) -> None:
        """Note that connections would have done no better so far."""
        self.delay, self._paused = min(self.delay, 0.0), 0.0

    def begin_recovery(self) -> None:
        """Note that the cause of the delay is gone. The feed gets more time only once until it has caught up."""
        self.share.reset()
        if not self.is_recovering:
            self.delay, self.is_recovering = min(self.delay, MAX_DELAY - _RECOVERY_TIME), True
            self._share_distorted_until = self._at + _SHARE_MEMORY

    def resume(self, now: float, members: int, *, is_link_busy: bool, idle_at: float) -> None:
        """Account for the time since `suspend`.

        Args:
            now: monotonic seconds.
            members: the number of connections that the feed replaces.
            is_link_busy: whether datagrams from before `suspend` are still waiting for the link.
            idle_at: when the kernel was last found to have run out of datagrams before it was given more.
        """
        is_link_busy &= idle_at < self._at + PAUSE
        elapsed, self._at = now - self._at, now
        # Slow members would leave part of their share to the others, so only about half of the copies count.
        copies = (members + 1) / 2
        self._gain = min(copies, self.share.fraction * (copies + self.share.rivals))
        if now < self._share_distorted_until:
            # What is resent to a member that has just left fills the link only briefly.
            self._gain = max(self._gain, 1.0)
        self._advance(elapsed, self._gain if is_link_busy else 0.0)
        is_losing = self.is_waiting and (self.is_outpaced or not is_link_busy)
        if is_losing and not is_link_busy and elapsed > PAUSE:
            self._paused += elapsed
        # The next chance to give up may be as far away as the last one was.
        reserve = min(elapsed, MAX_DELAY / 2) + _SHARED_RESERVE * self.share.is_minor
        self.is_too_slow = is_losing and self.delay + reserve > MAX_DELAY

    def suspend(self, now: float, sent: int, *, is_waiting: bool) -> None:
        """Account for the time since `resume`.

        Args:
            now: monotonic seconds.
            sent: the bytes that were sent meanwhile.
            is_waiting: whether the feed holds frames that a member could use.
        """
        elapsed, self._at, self.is_waiting = now - self._at, now, is_waiting
        self._advance(min(elapsed, sent / _MIN_CPU_RATE), min(self._gain, _MAX_CPU_GAIN))

    def _advance(self, elapsed: float, gain: float) -> None:
        self.delay = max(self.delay + elapsed * (1 - gain), -_MAX_LEAD)
        if not self.is_waiting:
            self.forgive()
            self.is_recovering = False
