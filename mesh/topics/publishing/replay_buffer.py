"""The latest frames that a node published, for subscribers that are new or were away."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable

from covey.transports.link import Message

from .topic import Topic

HeldFrame = tuple[int, Topic, Message, int, bool]
"""The time of its last message, its topic, the frame, about its octets, and whether it was kept."""

_MOST_FRAMES = 10_000
_OCTETS, _MORE_OCTETS = 2 << 20, 32 << 20
"""Limits; the second while somebody is expected. Else the frames fit into a processor's cache, as each message would
take a fifth more time."""
_HELD = 30.0
"""Seconds after which frames are released."""


class RecentFrames:
    """Holds frames within limits of number, size and age.

    Args:
        now: returns the time by the clock of the messages.

    Attributes:
        frames: the oldest first.
    """

    def __init__(self, now: Callable[[], int]) -> None:
        self.frames: deque[HeldFrame] = deque()
        self._now = now
        self._loop = asyncio.get_running_loop()
        self._release: asyncio.TimerHandle | None = None
        self._octets, self._most_octets = 0, _OCTETS

    def add(self, frames: Iterable[HeldFrame], octets: int) -> None:
        """Hold frames that have so many octets together, and release the oldest ones that no longer fit."""
        held, octets = self.frames, self._octets + octets
        held.extend(frames)
        while octets > self._most_octets or len(held) > _MOST_FRAMES:
            octets -= held.popleft()[3]
        self._octets = octets
        if self._release is None:
            self._release = self._loop.call_later(_HELD, self._release_old)

    def hold_more(self) -> None:
        """Hold more frames for a while, as a subscriber is connecting, or does not answer."""
        self._most_octets = _MORE_OCTETS
        if self._release is not None:
            self._release.cancel()
        self._release = self._loop.call_later(_HELD, self._release_old)

    def _release_old(self) -> None:
        """Release frames that no subscriber wants any more."""
        self._most_octets = _OCTETS
        held, old = self.frames, self._now() - int(_HELD * 1e9)
        while held and (held[0][0] < old or self._octets > self._most_octets):
            self._octets -= held.popleft()[3]
        self._release = self._loop.call_later(_HELD, self._release_old) if held else None

    def close(self) -> None:
        """Release all frames."""
        self.frames.clear()
        self._octets = 0
        if self._release is not None:
            self._release.cancel()
