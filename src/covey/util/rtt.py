"""Estimates round-trip times, so that retries wait longer while replies are slow."""

from collections import deque
from math import inf

_SAMPLES = 16
"""Number of round-trip samples kept; with fewer, no delay is estimated."""
_PERCENTILE_INDEX = 12
"""Index of the percentile that is used, within the sorted samples."""
_SAMPLE_TTL = 15.0
"""Seconds after which a sample expires."""
_RECOVERY_SAMPLES = 4
_RECOVERY_TIME = 2.0
"""Consecutive fast samples, and seconds without a slow one, after which an overload is over."""
_MIN_RTT = 0.02
"""Round trips below this many seconds are ignored."""
_MARGIN = 2.0
"""Ratio of retry delay to round-trip time. A reply to the previous query then makes a short delay grow."""
_MAX_DELAY = 5.0
"""Maximum delay in seconds."""


class RttEstimator:
    """Estimates the current round-trip time. Times are monotonic seconds.

    On an overloaded machine or link, a reply can take seconds. Retrying meanwhile adds load, until no reply
    arrives in time. The retry delay therefore grows with the round-trip time. That is measured from the most
    recent query, because an earlier query or its reply may have been lost.
    """

    __slots__ = ("_fast_samples", "_samples", "_slow_at")

    def __init__(self) -> None:
        self._samples = deque([(0.0, -inf)] * _SAMPLES, maxlen=_SAMPLES)
        """Each round trip and when it ended, oldest first. The initial ones have expired."""
        self._slow_at = -inf
        self._fast_samples = 0
        """The number of samples since the last slow one."""

    def answered(self, sent_at: float, now: float) -> None:
        """Record a reply from a node that was last queried at `sent_at`."""
        self._samples.append((now - sent_at, now))
        if now - sent_at >= _MIN_RTT:
            self._slow_at = now
            self._fast_samples = 0
        else:
            self._fast_samples += 1

    def delay(self, now: float) -> float:
        """Return how many seconds to add to the usual retry timeout."""
        memory = _RECOVERY_TIME if self._fast_samples >= _RECOVERY_SAMPLES else _SAMPLE_TTL
        if now >= self._slow_at + memory or now - self._samples[0][1] >= _SAMPLE_TTL:
            return 0.0
        round_trip, _ = sorted(self._samples)[_PERCENTILE_INDEX]
        return 0.0 if round_trip < _MIN_RTT else min(_MARGIN * round_trip, _MAX_DELAY)
