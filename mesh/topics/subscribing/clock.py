"""The offset between a publisher's clock and this node's."""

from __future__ import annotations

import time

from covey.system.clocks import precise_time_ns

from ..wire import MAX_TIME

_MIN_STEP = 100_000_000
"""A smaller difference in nanoseconds between the wall clock and the monotonic one may be due to coarse clocks."""


class PublisherClock:
    """Estimates the offset between a publisher's clock and ours from round trips."""

    def __init__(self) -> None:
        self.shift = 0
        """Nanoseconds to add to the publisher's time to get ours."""
        self.is_known = False
        """Whether there has been a sample."""
        self._round_trip = 0
        self._sampled_at = 0
        """Our Unix time at the sample that gave `shift`."""
        self._sampled_at_monotonic = 0.0

    def their_time(self, monotonic: float) -> int:
        """Return the publisher's time, even if our clock was set back since the sample.

        A step forward looks like a suspension of this machine, during which the publisher's time goes on.

        Args:
            monotonic: a reading of `time.monotonic` that precedes this call.
        """
        now = precise_time_ns()
        expected = self._sampled_at + int(1e9 * (monotonic - self._sampled_at_monotonic))
        was_set_back = self.is_known and now < expected - _MIN_STEP
        return (expected if was_set_back else now) - self.shift

    def compare(self, sent_at: int, theirs: int) -> None:
        """Add a sample. Short round trips are preferred as more precise, but that bias decays with each sample.

        Raises:
            ValueError: the times are impossible.
        """
        now = time.time_ns()
        trip = now - sent_at
        if theirs >= MAX_TIME or abs(trip) >= MAX_TIME:
            raise ValueError("the time of its clock is invalid")
        if trip < 0:  # Our clock was set back in the meantime.
            return
        if not self.is_known or trip <= 2 * self._round_trip:
            shift = (sent_at + now) // 2 - theirs
            self.shift = shift if abs(shift) > trip // 2 else 0  # A smaller offset is measurement noise.
            self._round_trip = trip
            self._sampled_at = now
            self._sampled_at_monotonic = time.monotonic()
            self.is_known = True
        else:
            self._round_trip *= 2
