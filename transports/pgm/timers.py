"""Timers for PGM: deadlines, SPM heartbeats, round-trip estimation, NAK back-off and rate measurement."""

import heapq
import math
from collections.abc import Callable, Hashable, Iterator
from typing import Final


class Timers[Key: Hashable]:
    """One deadline per key; keys with the same deadline fire in key order.

    Deadlines are postponed far more often than they expire, so postponing one only updates a dict. The heap is
    corrected when the old deadline is reached.
    """

    def __init__(self) -> None:
        self._deadlines: dict[Key, float] = {}
        self._heap: list[tuple[float, Key]] = []

    def __len__(self) -> int:
        return len(self._deadlines)

    def set(self, key: Key, deadline: float) -> None:
        """Set the deadline of `key`."""
        before = self._deadlines.get(key)
        self._deadlines[key] = deadline
        if before is None or deadline < before:
            heapq.heappush(self._heap, (deadline, key))
            if len(self._heap) > 4 * len(self._deadlines) + 64:
                self._heap = [(when, key) for key, when in self._deadlines.items()]
                heapq.heapify(self._heap)

    def cancel(self, key: Key) -> None:
        """Remove `key`, if it exists."""
        self._deadlines.pop(key, None)
        if not self._deadlines:
            self._heap.clear()

    def next(self) -> float | None:
        """Return the earliest deadline, or None."""
        heap = self._heap
        deadlines = self._deadlines
        while heap:
            when, key = heap[0]
            current = deadlines.get(key)
            if current == when:
                return when
            heapq.heappop(heap)
            if current is not None and current > when:
                heapq.heappush(heap, (current, key))
        return None

    def due(self, now: float) -> Iterator[Key]:
        """Remove and yield the keys that are due, earliest first."""
        while (when := self.next()) is not None and when <= now:
            key = heapq.heappop(self._heap)[1]
            del self._deadlines[key]
            yield key


_MAX_FIRST_HEARTBEAT: Final = 0.1
"""Seconds after which receivers notice the loss of an isolated message."""
_WINDOW_SHARE: Final = 0.1
"""The first heartbeat comes within this share of the transmit window's seconds, so that a repair is still possible."""


class SpmSchedule:
    """When a source sends its next SPM (RFC 3208 section 5.1.4).

    Heartbeat SPMs follow data and repairs at doubling intervals; ambient SPMs are sent while data is flowing.
    """

    def __init__(
        self, minimum: float, maximum: float, ambient: float, now: float, window: float = math.inf
    ) -> None:
        self._minimum = minimum
        self._max_first = min(_MAX_FIRST_HEARTBEAT, window * _WINDOW_SHARE)
        self._maximum = maximum
        self._ambient = ambient
        self._interval = minimum
        self._ambient_at = now + ambient
        self._data_sent_at = now
        self.deadline = now
        """When the next SPM is due."""

    def data_sent(self, now: float) -> None:
        """Restart at twice the gap before this packet, because in paced traffic the next packet reveals a loss."""
        gap = now - self._data_sent_at
        self._data_sent_at = now
        self._restart(now, max(self._minimum, min(2 * gap, self._max_first)))

    def hurry(self, now: float) -> None:
        """Restart at the shortest interval."""
        self._restart(now, self._minimum)

    def _restart(self, now: float, interval: float) -> None:
        if self._ambient_at <= now and self.deadline > now:
            self._ambient_at = now + self._ambient
        self._interval = interval
        self.deadline = min(now + interval, self._ambient_at)

    def spm_sent(self, now: float) -> None:
        """Double the interval."""
        self._ambient_at = now + max(self._ambient, self._interval)
        self.deadline = now + self._interval
        self._interval = min(self._interval * 2, self._maximum)


_BACK_OFF_MIN: Final = 0.0005
_BACK_OFF_TRIPS: Final = 2.0
"""Back-off in round trips. With one, no request would be suppressed, because the NCF takes as long to arrive."""
_WAIT_MIN: Final = 0.004
"""Minimum response timeout, which must exceed a sender's linger."""
_MAX_AMBIGUOUS_SAMPLES: Final = 8
_FIRST_WAIT: Final = 0.02


class RoundTrip:
    """Estimates the round-trip time and the response timeout, much like TCP's retransmission timer (RFC 6298)."""

    def __init__(self, maximum: float) -> None:
        """Start without a measurement. The timeout is capped at `maximum` or two round trips, whichever is longer."""
        self._maximum = maximum
        self._variation = 0.0
        self._ambiguous_samples = 0
        self.smoothed = 0.0
        """Seconds; 0.0 until measured."""

    def measured(self, seconds: float) -> None:
        """Add a sample from a request that was sent only once."""
        self._ambiguous_samples = 0
        if self.smoothed == 0.0:
            self.smoothed = max(seconds, 1e-6)
            self._variation = seconds / 2
            return
        self._variation += (abs(seconds - self.smoothed) - self._variation) / 4
        self.smoothed += (seconds - self.smoothed) / 8

    def measured_ambiguously(self, seconds: float) -> None:
        """Add an ambiguous sample: the time since the first of several identical requests.

        It is used only if there has been no clean sample for a while. That means responses are slower than our timeout,
        which this sample then increases.
        """
        self._ambiguous_samples += 1
        if self._ambiguous_samples >= _MAX_AMBIGUOUS_SAMPLES:
            self.measured(seconds)

    def wait(self, attempts: int) -> float:
        """Return the timeout in seconds for attempt number `attempts`, counted from 1."""
        base = self.smoothed + 4 * self._variation if self.smoothed else _FIRST_WAIT
        maximum_wait = max(self._maximum, 2 * self.smoothed)
        return min(max(base, _WAIT_MIN) * 1.5 ** min(attempts - 1, 12), maximum_wait)

    @staticmethod
    def minimum_wait(attempts: int) -> float:
        """Return the minimum timeout in seconds for attempt number `attempts`."""
        return _WAIT_MIN * 1.5 ** min(attempts - 1, 12)


class BackOff:
    """Random delays before a NAK, scaled by the measured round trip.

    They have a truncated exponential distribution (RFC 5401): most are long, few are short. With many receivers, one
    with a short delay sends a NAK, and its NCF suppresses the others.
    """

    def __init__(self, maximum: float, group: int, random_bytes: Callable[[int], bytes]) -> None:
        """Set the longest delay in seconds, and the number of receivers for which to optimize."""
        self._maximum = maximum
        self._lambda = math.log(max(group, 1)) + 1
        self._scale = math.expm1(self._lambda)
        self._random_bytes = random_bytes

    def delay(self, round_trip: float, factor: float = 1.0) -> float:
        """Return a delay in seconds for a measured `round_trip` (0.0: unknown), `factor` times the usual."""
        limit = self._maximum
        if round_trip:
            limit = min(limit, max(_BACK_OFF_MIN, round_trip * _BACK_OFF_TRIPS))
        uniform = int.from_bytes(self._random_bytes(4), "big") / 2**32
        return factor * limit * math.log1p(uniform * self._scale) / self._lambda


_INITIAL_PAUSE: Final = 0.004
_MAX_PAUSE: Final = 0.1


class WakeUpNaks:
    """Schedules NAKs whose only purpose is to wake an OpenPGM source so that it keeps sending repairs.

    A libzmq publisher sends one repair each time it wakes up: for an upstream packet, or for a timer after up to 100
    ms. A receiver that requests many packets in one go would wait for seconds. So it answers each repair from such a
    source with a NAK for the oldest packet that was confirmed but has not arrived, which triggers the next repair. If a
    packet was lost, the next such NAK follows after a growing pause.
    """

    def __init__(self) -> None:
        self._pause = _INITIAL_PAUSE
        self.deadline: float | None = None
        """The time of the next such NAK; None while no repair is expected."""

    def confirmed(self, now: float) -> None:
        """Record that the source has confirmed a request."""
        if self.deadline is None:
            self.deadline = now + self._pause

    def repaired(self, now: float) -> None:
        """Record that a repair arrived: the next NAK can be sent immediately."""
        self._pause = _INITIAL_PAUSE
        self.deadline = now

    def take(self, now: float, oldest_confirmed: Callable[[], int | None]) -> int | None:
        """Return the sequence to request again now, or None."""
        if self.deadline is None or now < self.deadline:
            return None
        sequence = oldest_confirmed()
        if sequence is None:
            self.deadline = None
            self._pause = _INITIAL_PAUSE
        else:
            self.deadline = now + self._pause
            self._pause = min(2 * self._pause, _MAX_PAUSE)
        return sequence


_SPAN: Final = 1.0


class RateMeter:
    """Measures bytes per second over the last complete interval of at least one second."""

    def __init__(self, now: float) -> None:
        self._since = now
        self._byte_count = 0
        self.rate = 0.0
        """Bytes per second; 0.0 until the first interval is complete."""

    def add(self, byte_count: int, now: float) -> None:
        """Count bytes. Call it with 0 from time to time, so that the rate of a silent source falls to zero."""
        self._byte_count += byte_count
        elapsed = now - self._since
        if elapsed >= _SPAN:
            self.rate = self._byte_count / elapsed
            self._byte_count = 0
            self._since = now
