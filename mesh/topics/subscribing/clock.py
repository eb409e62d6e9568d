"""The offset between a publisher's clock and this node's."""

import time

from covey.system.suspend_clock import ClockSteps

from ..wire import MAX_TIME


class PublisherClock:
    """Estimates the offset between a publisher's clock and ours from round trips."""

    def __init__(self) -> None:
        self.is_known = False
        """Whether `compare` has accepted a sample."""
        self._round_trip = 0
        self._shift = 0
        self._steps: ClockSteps | None = None
        """The steps of our clock since the sample that gave `_shift`."""

    @property
    def shift(self) -> int:
        """Nanoseconds to add to the publisher's time to get ours, even if our clock was set since the sample."""
        return 0 if self._steps is None else self._shift + self._steps.total()

    def read(self) -> tuple[int, float]:
        """Return the publisher's time, never overestimated, and `time.perf_counter` at the same moment."""
        shift_before = self.shift
        # If the thread is preempted between reading the two clocks, the time is too early for the counter. Take the
        # best of three attempts.
        readings = [(time.time_ns(), time.perf_counter()) for _ in range(3)]
        our_time, counter = max(readings, key=lambda reading: reading[0] - int(1e9 * reading[1]))
        # Our clock may have been set between the readings, in either direction. The larger shift gives the earlier,
        # safe time.
        return our_time - max(shift_before, self.shift), counter

    def compare(self, sent_at: int, theirs: int) -> None:
        """Add a sample: a request left at `sent_at` by our clock, and was answered at `theirs` by the publisher's.

        A sample with a short round trip is more precise, so one that takes over twice as long as the last accepted one
        is ignored. Each ignored sample doubles that limit, so that the estimate follows a path that has become slower.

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
            self._shift = shift if abs(shift) > trip // 2 else 0  # A smaller offset is measurement noise.
            self._round_trip = trip
            self._steps = ClockSteps()
            self.is_known = True
        else:
            self._round_trip *= 2
