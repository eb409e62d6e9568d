"""Keeps a bulk transfer from delaying other messages on its connection. No I/O.

The data in flight is limited by its round-trip time and not by the local socket, because it can also queue up in a
router or a relay.
"""

from collections import deque
from itertools import takewhile
from math import inf

from covey.util.values import Value

_TARGET_DELAY = 0.02
"""Seconds that the pieces in flight may add to the round-trip time. Every other message on the path waits that long.
With less, ordinary delays in scheduling would look like a queue, and the window would leave the link idle."""
_TARGET_SHARE = 0.5
"""On a long path, the pieces in flight may instead add this fraction of the round trip. With less, the window would
grow far slower than TCP's."""
_JITTER_FACTOR = 5
_MAX_JITTER_DELAY = 0.09
"""On a path with jitter, such as Wi-Fi, the pieces in flight may add `_JITTER_FACTOR` times the jitter, up to this many
seconds. With less, the window would take jitter for a queue, and leave the link idle."""
_JITTER_SAMPLES = 32
"""The jitter is averaged over about this many round trips, so that a single late one hardly counts."""
_BURST_SHARE = 0.1
"""Acknowledgements form a burst if they all arrive within this fraction of the silence before them. A slow link spaces
them evenly, whereas a loop that resumes handles them all at once."""
_BURSTS_PER_WINDOW = 4
"""The number of bursts that the window must cover. An event loop that is blocked again and again reads an
acknowledgement up to three iterations after it has sent the piece."""
_MIN_STALL = 0.06
"""Seconds of silence before a burst from which an event loop counts as blocked. Jitter, as on Wi-Fi, causes shorter
silences, and growing the window for those would only lengthen the queue. With a higher value, a program that blocks
briefly would leave its link idle."""
_STALL_INTERVAL = 1.5
"""The window grows only for a stall that ends within this multiple of its length after the last one.
After a single stall, a larger window would only delay other messages."""
_MIN_WINDOW = 32 << 10
"""The smallest window in bytes, so that other traffic on the path cannot starve the transfer. It takes 26 ms at 10
Mbit/s, so on slower links, other messages wait longer than `_TARGET_DELAY`."""
_FIRST_WINDOW = 64 << 10
"""The window in bytes before the path is measured. It takes about `_TARGET_DELAY` at 25 Mbit/s. More would delay other
messages on a slow link before the first acknowledgement, and each halving would cost a fast one another round trip."""
_MAX_WINDOW = 16 << 20
"""The largest window in bytes. It fills a gigabit link with a round trip of 130 ms."""
_MAX_UNMEASURED_BYTES = 2 << 20
"""Until the path has proved slow, a sender may exceed the window up to this many bytes in flight. Only the kernel sends
while a program blocks its loop, so a fast path needs a whole burst at once. On a slow one, other messages wait behind
these bytes once."""
_LONG_PATH = 0.005
_FIRST_UNMEASURED_BYTES = 128 << 10
"""On a path whose round trip is at least `_LONG_PATH` seconds, the limit for unmeasured bytes starts at this size, and
grows like TCP's slow start. A larger burst overflows a slow link's queue, and the repair takes many round trips."""


class _Sent(Value):
    """A piece in flight, with the time and the total of acknowledged bytes at which it was sent."""

    serial: int
    size: int
    time: float
    delivered: int
    may_grow: bool
    is_in_series: bool


class _Burst(Value):
    """The start of a burst of acknowledgements, the seconds without any before it, and the window's state then."""

    time: float
    silence: float
    size: int
    in_flight: int
    delivered: int
    base_rtt: float
    has_seen_queue: bool


class Window:
    """Limits the bytes in flight to what the path delivers in its base round-trip time and a short delay.

    Args:
        covers_bursts: whether it allows for an event loop that is blocked at either end. That is wrong if large data
            also flows the other way, because acknowledgements that wait behind it arrive in bursts, too.
        round_trip: the expected seconds of a round trip, which decide how `max_unmeasured` starts.

    Attributes:
        delivered: all acknowledged bytes.
        rtt: the latest round-trip time in seconds; 0 before the first.
        has_seen_queue: whether the path has ever been too slow for what was sent.
        is_often_stalled: whether an event loop is blocked again and again.
    """

    def __init__(self, *, covers_bursts: bool = False, round_trip: float = 0.0) -> None:
        self._is_path_long = round_trip >= _LONG_PATH
        self._covers_bursts = covers_bursts
        self.size = _FIRST_WINDOW
        self.in_flight = 0
        self.delivered = 0
        self.rtt = 0.0
        self.has_seen_queue = False
        self._queued_until = -1
        """The value of `delivered` up to which pieces are known to have waited in a queue."""
        self._sent: deque[_Sent] = deque()
        self._base_rtt = inf
        self._acknowledged_at = -inf
        self._stalled_at = -inf
        self.is_often_stalled = False
        self._burst = _Burst(-inf, 0.0, 0, 0, 0, inf, has_seen_queue=False)
        self._jitter = 0.0
        """The mean difference between consecutive round trips."""

    @property
    def max_unmeasured(self) -> int:
        """The bytes that may be in flight, regardless of `size`, until the path has proved slow."""
        if not self._is_path_long:
            return _MAX_UNMEASURED_BYTES
        return min(_FIRST_UNMEASURED_BYTES + self.delivered, _MAX_UNMEASURED_BYTES)

    def add(
        self, serial: int, size: int, now: float, *, may_grow: bool = True, is_in_series: bool = False
    ) -> None:
        """Record a piece that is being sent.

        Without `may_grow`, its acknowledgement cannot enlarge the window. `is_in_series` means that others are sent
        along with it, so that a blocked event loop would acknowledge several at once.
        """
        self._sent.append(_Sent(serial, size, now, self.delivered, may_grow, is_in_series))
        self.in_flight += size

    def overdue(self, now: float) -> int:
        """Return the bytes in flight that a path without a queue would have acknowledged by now."""
        sent_before = now - self._target_rtt
        return sum(piece.size for piece in takewhile(lambda piece: piece.time < sent_before, self._sent))

    def note_queue(self) -> None:
        """Record that the pieces in flight wait for the path, even if they are then acknowledged in bursts."""
        self.has_seen_queue = True
        self._queued_until = self.delivered + self.in_flight

    def forget_path(self) -> None:
        """Measure the base round-trip time again. Nothing may be in flight, or its delay would count as the base."""
        self._base_rtt = inf

    def acknowledge(self, serial: int, now: float) -> None:
        """Record that all pieces up to one have arrived, and adapt the size."""
        while self._sent and self._sent[0].serial <= serial:
            piece = self._sent.popleft()
            # The state before each possible burst is saved, so that `_cover_burst` can undo what its delay has caused.
            if now - self._burst.time > _BURST_SHARE * self._burst.silence:
                silence = now - max(self._acknowledged_at, piece.time)
                self._burst = _Burst(
                    now,
                    silence,
                    self.size,
                    self.in_flight,
                    self.delivered,
                    self._base_rtt,
                    self.has_seen_queue,
                )
            self._acknowledged_at = now
            self.in_flight -= piece.size
            self.delivered += piece.size
            self._adapt(piece, max(now - piece.time, 1e-6))
            if self._covers_bursts and self.delivered > self._queued_until:
                self._cover_burst(piece)

    def _cover_burst(self, piece: _Sent) -> None:
        """Keep the window from shrinking because a blocked event loop has delayed acknowledgements."""
        burst = self._burst
        released = self.delivered - burst.delivered
        needed = _BURSTS_PER_WINDOW * released
        is_alone = piece.is_in_series and released == piece.size
        # A blocked event loop acknowledges many pieces at once. If this piece was acknowledged alone, or with few
        # others, the delay comes from a real queue, and the window must react to it.
        if is_alone or needed < burst.in_flight:
            return
        self.has_seen_queue = burst.has_seen_queue
        self._base_rtt = min(self._base_rtt, burst.base_rtt)
        self.size = max(self.size, burst.size)
        if burst.silence < _MIN_STALL:
            return
        if burst.time > self._stalled_at:
            self.is_often_stalled = burst.time - self._stalled_at < _STALL_INTERVAL * burst.silence
            self._stalled_at = burst.time
        if piece.may_grow and self.is_often_stalled:
            # Subtract one piece, because on a slow link each single piece follows a silence too.
            self.size = max(self.size, min(needed - piece.size, _MAX_WINDOW))

    @property
    def _target_rtt(self) -> float:
        jitter_delay = min(_JITTER_FACTOR * self._jitter, _MAX_JITTER_DELAY)
        return self._base_rtt + max(_TARGET_DELAY, jitter_delay, _TARGET_SHARE * self._base_rtt)

    def _adapt(self, piece: _Sent, rtt: float) -> None:
        if self.rtt:
            change = min(abs(rtt - self.rtt), _MAX_JITTER_DELAY)
            self._jitter += (change - self._jitter) / _JITTER_SAMPLES
        self.rtt = rtt
        self._base_rtt = min(self._base_rtt, rtt)
        target_rtt = self._target_rtt
        flight = self.delivered - piece.delivered
        # The path has delivered `flight` bytes in `rtt`, so this many would take the target time.
        ideal_size = int(flight * target_rtt / rtt)
        self.has_seen_queue |= rtt > target_rtt
        if rtt <= target_rtt:
            # The window doubles per round trip at most, because a short burst can cross a shaped link at any speed.
            growth = piece.size if piece.may_grow else 0
            self.size = max(self.size, min(ideal_size, self.size + growth, _MAX_WINDOW))
        elif ideal_size >= _MIN_WINDOW:
            # The window halves per round trip at most, because acknowledgements may wait behind data in the other
            # direction.
            self.size = max(min(self.size, ideal_size), self.size - piece.size // 2)
        else:
            self.size = _MIN_WINDOW
            if max(flight - piece.size, self.in_flight) <= _MIN_WINDOW:
                # Take this round trip as the new base. Other traffic or a longer path causes the delay, and yielding to
                # it would starve the transfer.
                self._base_rtt = rtt

    def clear(self) -> None:
        """Stop waiting for the pieces in flight."""
        self._sent.clear()
        self.in_flight = 0
