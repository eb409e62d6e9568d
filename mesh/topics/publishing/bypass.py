"""Limits how long the topics that bypass a feed can hold up its frames.

Keys, repairs and the rest of a feed cannot overtake what the kernel has accepted for a member's connection. Without
multicast, a message waits only for earlier ones. So few bytes may be ahead on the connection that were published after
a frame which the member has not reported.
"""

from __future__ import annotations

from collections import deque
from math import inf

from covey.messaging.pipe import Pipe
from covey.transports.stream import StreamLink

from .lag import backlog_of, delivered_by

_CHECK_STEP = 16 << 10
"""Bytes between two looks at the connection, which take system calls."""
_MAX_DELAY, _HARMLESS_BYTES = 0.1, 64 << 10
"""The later messages may take this many seconds to deliver, or have this size."""
_MIN_RATE_PERIOD = 0.1
"""Seconds for which a connection must have been busy before its rate is known."""


class Bypass:
    """The messages that go over a member's connection while it is in a feed.

    Attributes:
        is_busy: whether the connection had a backlog at the last check.
    """

    def __init__(self, pipe: Pipe, now: float) -> None:
        self._pipe = pipe
        self.is_busy = False
        self._written = self._checked = 0
        self._steps: deque[tuple[int, int]] = deque()
        """For each check, the number of frames in the feed, and the bytes written until the previous check."""
        self._idle_at, self._delivered_when_idle = now, delivered_by(pipe)

    def add(self, size: int) -> bool:
        """Count a message that is about to be written, and return whether to call `would_hold_up`."""
        self._written += size
        return self._written >= self._checked + _CHECK_STEP

    def would_hold_up(self, unreported: range, size: int, now: float, *, is_needed: bool) -> bool:
        """Return whether the feed's frames could be too late behind the message that was counted last.

        Args:
            unreported: the numbers of the frames that the member may lack.
            size: the message's bytes.
            now: monotonic seconds.
            is_needed: whether those frames probably need the connection. An unknown rate then counts as low.
        """
        steps = self._steps
        steps.append((unreported.stop, self._checked))
        self._checked = self._written
        while steps and steps[0][0] <= unreported.start:
            steps.popleft()
        if (rate := self._rate(now)) is None:
            rate = 0 if is_needed else inf
        limit = max(_HARMLESS_BYTES, rate * _MAX_DELAY)
        return bool(steps) and self._written - steps[0][1] > limit and backlog_of(self._pipe) + size > limit

    def _rate(self, now: float) -> float | None:
        """Return the bytes per second that the connection delivers, if its backlog has lasted long enough to tell."""
        link, delivered = self._pipe.link, delivered_by(self._pipe)
        self.is_busy = isinstance(link, StreamLink) and link.unacknowledged > 2 * _CHECK_STEP
        if not self.is_busy:
            self._idle_at, self._delivered_when_idle = now, delivered
        seconds = now - self._idle_at
        return (delivered - self._delivered_when_idle) / seconds if seconds >= _MIN_RATE_PERIOD else None
