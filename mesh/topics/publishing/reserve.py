"""Extra room for kept values in a full queue. Without it, a burst on another topic would leave a state outdated."""

from __future__ import annotations

_MAX_MESSAGES = 1000
_MAX_BYTES = 16 << 20


class Reserve:
    """Counts the kept values that a queue has taken beyond its limit."""

    __slots__ = ("_bytes", "_messages")

    def __init__(self) -> None:
        self._messages = 0
        self._bytes = 0

    def take(self, messages: int, size: int) -> bool:
        """Return whether these messages may be queued. The last ones may exceed the limit, so that large ones fit."""
        if self._messages >= _MAX_MESSAGES or self._bytes >= _MAX_BYTES:
            return False
        self._messages += messages
        self._bytes += size
        return True

    def refill(self) -> None:
        """Start again, because the queue is below its limit."""
        self._messages = 0
        self._bytes = 0
