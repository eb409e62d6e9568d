"""Keeps a bulk transfer from delaying other messages on its connection. No I/O.

The data in flight is limited by its round-trip time and not by the local socket, because it can also queue up in a
router or a relay.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

_TARGET_DELAY = 0.02
"""Seconds that the pieces in flight may add to the round-trip time."""
_TARGET_SHARE = 0.5
"""On a long path they may add this fraction of it instead. With less, the window would grow far slower than TCP's."""
_JITTER_FACTOR = 4
_MAX_JITTER_DELAY = 0.06
"""On a path with jitter, such as Wi-Fi, they may add this multiple of it, up to this many seconds. With less, the
window would take jitter for a queue, and leave the link idle."""
_JITTER_SAMPLES = 32
_BURST_SHARE = 0.1
"""Acknowledgements form a burst if they all arrive within this fraction of their round-trip time."""
_BURST_DECAY = 0.8
_MIN_WINDOW = 32 << 10
_FIRST_WINDOW = 64 << 10
_MAX_WINDOW = 16 << 20


class _Sent(NamedTuple):
    """A piece in flight, with the time and the total of acknowledged bytes at which it was sent."""

    serial: int
    size: int
    time: float
    delivered: int
    may_grow: bool


class Window:
    """Limits the bytes in flight to what the path delivers in its base round-trip time and a short delay.

    Args:
        covers_bursts: whether it grows for a peer that blocks its event loop. That is wrong if large data also flows
            the other way, because acknowledgements that wait behind it arrive in bursts, too.

    Attributes:
        delivered: all acknowledged bytes.
        rtt: the latest round-trip time in seconds; 0 before the first.
    """

    def __init__(self, *, covers_bursts: bool = False) -> None:
        self._covers_bursts = covers_bursts
        self.size = _FIRST_WINDOW
        self.in_flight = 0
        self.delivered = 0
        self.rtt = 0.0
        self._sent: deque[_Sent] = deque()
        self._base_rtt = inf
        self._burst_began = -inf
        self._burst = 0
        self._largest_burst = 0.0
        """The bytes in the current burst of acknowledgements, and in the largest recent one."""
        self._jitter = 0.0
        """The mean difference between consecutive round trips."""

    def add(self, serial: int, size: int, now: float, *, may_grow: bool = True) -> None:
        """Record a piece that is being sent. Without `may_grow`, its acknowledgement cannot enlarge the window."""
        if not self._sent:  # Nothing of ours is queued, and the path may have changed.
            self._base_rtt = inf
        self._sent.append(_Sent(serial, size, now, self.delivered, may_grow))
        self.in_flight += size

    def acknowledge(self, serial: int, now: float) -> None:
        """Record that all pieces up to one have arrived, and adapt the size."""
        while self._sent and self._sent[0].serial <= serial:
            piece = self._sent.popleft()
            self.in_flight -= piece.size
            self.delivered += piece.size
            self._adapt(piece, max(now - piece.time, 1e-6))
            if self._covers_bursts:
                self._cover_bursts(piece, now)

    def _cover_bursts(self, piece: _Sent, now: float) -> None:
        """Keep the link busy while an event loop is blocked. That delays acknowledgements too, but is no queue."""
        if now - self._burst_began > _BURST_SHARE * self.rtt:
            self._burst_began = now
            self._burst = 0
            self._largest_burst *= _BURST_DECAY
        if piece.may_grow and self.rtt > self._base_rtt + _MAX_JITTER_DELAY:
            self._burst += piece.size
        self._largest_burst = max(self._largest_burst, self._burst)
        self.size = max(self.size, min(int(2 * self._largest_burst), _MAX_WINDOW))

    def _adapt(self, piece: _Sent, rtt: float) -> None:
        if self.rtt:
            self._jitter += (min(abs(rtt - self.rtt), _MAX_JITTER_DELAY) - self._jitter) / _JITTER_SAMPLES
        self.rtt = rtt
        self._base_rtt = min(self._base_rtt, rtt)
        jitter_delay = min(_JITTER_FACTOR * self._jitter, _MAX_JITTER_DELAY)
        target_rtt = self._base_rtt + max(_TARGET_DELAY, jitter_delay, _TARGET_SHARE * self._base_rtt)
        ideal_size = int((self.delivered - piece.delivered) * target_rtt / rtt)
        if rtt <= target_rtt:
            # It doubles per round trip at most, because a short burst can cross a shaped link at any speed.
            growth = piece.size if piece.may_grow else 0
            self.size = max(self.size, min(ideal_size, self.size + growth, _MAX_WINDOW))
        elif ideal_size >= _MIN_WINDOW:
            # It halves per round trip at most, because acknowledgements may wait behind data in the other direction.
            self.size = max(min(self.size, ideal_size), self.size - piece.size // 2)
        else:
            # Other traffic or a longer path causes this delay, and yielding to it would starve the transfer.
            self.size = _MIN_WINDOW
            self._base_rtt = rtt

    def clear(self) -> None:
        """Stop waiting for the pieces in flight."""
        self._sent.clear()
        self.in_flight = 0
