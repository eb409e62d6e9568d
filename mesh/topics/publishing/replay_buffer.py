"""The latest frames that a node published, for subscribers that are new or were away."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable

from covey.transports.link import Message

from .topic import Topic

ReplayEntry = tuple[int, Topic, Message, int, bool]
"""The time of its last message, its topic, the frame, about its octets, and whether it was kept."""

_MAX_FRAMES = 10_000
_MAX_BYTES, _MAX_EXPANDED_BYTES = 2 << 20, 32 << 20
"""Limits; the second while somebody is expected. Else the frames fit into a processor's cache, as each message would
take a fifth more time."""
_MAX_AGE = 30.0
"""Seconds after which frames are released."""


class ReplayBuffer:
    """Holds frames within limits of number, size and age.

    Args:
        now: returns the time by the clock of the messages.

    Attributes:
        frames: the oldest first.
    """

    def __init__(self, now: Callable[[], int]) -> None:
        self.frames: deque[ReplayEntry] = deque()
        self._now = now
        self._loop = asyncio.get_running_loop()
        self._release: asyncio.TimerHandle | None = None
        self._bytes, self._max_bytes = 0, _MAX_BYTES

    def add(self, frames: Iterable[ReplayEntry], octets: int) -> None:
        """Hold frames that have so many octets together, and release the oldest ones that no longer fit."""
        held, octets = self.frames, self._bytes + octets
        held.extend(frames)
        while octets > self._max_bytes or len(held) > _MAX_FRAMES:
            octets -= held.popleft()[3]
        self._bytes = octets
        if self._release is None:
            self._release = self._loop.call_later(_MAX_AGE, self._release_old)

    def expand(self) -> None:
        """Hold more frames for a while, as a subscriber is connecting, or does not answer."""
        self._max_bytes = _MAX_EXPANDED_BYTES
        if self._release is not None:
            self._release.cancel()
        self._release = self._loop.call_later(_MAX_AGE, self._release_old)

    def _release_old(self) -> None:
        """Release frames that no subscriber wants any more."""
        self._max_bytes = _MAX_BYTES
        held, old = self.frames, self._now() - int(_MAX_AGE * 1e9)
        while held and (held[0][0] < old or self._bytes > self._max_bytes):
            self._bytes -= held.popleft()[3]
        self._release = self._loop.call_later(_MAX_AGE, self._release_old) if held else None

    def close(self) -> None:
        """Release all frames."""
        self.frames.clear()
        self._bytes = 0
        if self._release is not None:
            self._release.cancel()
