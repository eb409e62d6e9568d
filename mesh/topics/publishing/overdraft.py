"""Lets messages with `wait=True` into a long queue, which a flood on another topic may never let become short."""

from __future__ import annotations

_MAX_DEBT = 1 << 20
_MIN_COST = 4 << 10
"""A smaller message counts as this many bytes, which limits the number of frames, too."""


class Overdraft:
    """A token bucket that gives these messages half of what a queue sends, so that they cannot make it longer."""

    __slots__ = ("_debt", "_sent")

    def __init__(self) -> None:
        self._debt = 0
        self._sent = 0

    def take(self, size: int, sent: int) -> bool:
        """Return whether a message of this size may enter a queue that has sent this many bytes in total."""
        self._debt = max(0, self._debt - (sent - self._sent) // 2)
        self._sent = sent
        if self._debt >= _MAX_DEBT:
            return False
        self._debt += max(size, _MIN_COST)
        return True
