"""The measurement window of all benchmarks. Other Python interpreters import this, so it has no dependencies."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Window:
    """An interval in which messages are counted.

    It stays open until it has a message, because on a busy machine the sender may not run at all during a short window.
    """

    start: float
    seconds: float
    """Minimum duration."""
    baseline: int = 0
    """Value of the message counter at the start."""
    min_messages: int = 1

    def is_over(self, now: float, total: int) -> bool:
        """Whether the window is complete, given the time and the value of the message counter."""
        return now - self.start >= self.seconds and total - self.baseline >= self.min_messages

    def rate(self, now: float, total: int) -> float:
        """Return the messages per second from the start until `now`."""
        return (total - self.baseline) / (now - self.start)
