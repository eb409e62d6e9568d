"""Limits how long the topics that bypass a feed can hold up its frames.

Keys, repairs and the rest of a feed cannot overtake what the kernel has accepted for a member's connection. Without
multicast, a message waits only for earlier ones. So few bytes may be ahead on the connection that were published after
a frame which the member has not reported.
"""

from __future__ import annotations

from collections import deque

from covey.messaging.pipe import Pipe

from ..publishing.progress import backlog_of
from .lag import RateMeter

_CHECK_STEP = 16 << 10
"""Bytes between two looks at the connection, which take system calls."""
_MAX_DELAY, _HARMLESS_BYTES = 0.2, 64 << 10
"""The later messages may take this many seconds to deliver, or have this size."""


class Bypass:
    """The messages that go over a member's connection while it is in a feed."""

    def __init__(self, pipe: Pipe, meter: RateMeter) -> None:
        self._pipe, self.meter = pipe, meter
        self._written = self._checked = 0
        self._steps: deque[tuple[int, int]] = deque()
        """For each check, the number of frames in the feed, and the bytes written until the previous check."""

    def add(self, size: int) -> bool:
        """Count a message that is about to be written, and return whether to call `would_hold_up`."""
        self._written += size
        return self._written >= self._checked + _CHECK_STEP

    def would_hold_up(self, unreported: range, size: int, min_rate: float) -> bool:
        """Return whether the feed's frames could be too late behind the message that was counted last.

        Args:
            unreported: the numbers of the frames that the member may lack.
            size: the message's bytes.
            min_rate: the bytes per second to assume if the connection has not shown more.
        """
        steps = self._steps
        steps.append((unreported.stop, self._checked))
        self._checked = self._written
        while steps and steps[0][0] <= unreported.start:
            steps.popleft()
        self.meter.watch()
        limit = max(_HARMLESS_BYTES, max(self.meter.rate, min_rate) * _MAX_DELAY)
        return bool(steps) and self._written - steps[0][1] > limit and backlog_of(self._pipe) + size > limit
