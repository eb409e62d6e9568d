"""Sequence numbers of relay messages, and the replay check for them."""

import time
from bisect import insort
from collections.abc import Container
from uuid import UUID

from covey.util.bounded import NodeTable

_WINDOW = 10_000_000
"""Microseconds by which a message may be older than the newest one of its sender."""
_WINDOW_SIZE = 64


class SequenceNumbers:
    """Issues strictly increasing sequence numbers, based on Unix time in microseconds."""

    def __init__(self) -> None:
        self._last = 0

    def __call__(self) -> int:
        """Return the next number."""
        self._last = max(self._last + 1, time.time_ns() // 1000)
        return self._last


class ReplayWindow:
    """Accepts each sequence number of a sender once.

    A member's requests travel on separate connections and can be reordered, so strict ordering is not
    required. Beyond `max_senders`, it forgets those that are not `connected` first.
    """

    def __init__(self, max_senders: int, connected: Container[UUID] = ()) -> None:
        self._recent: NodeTable[UUID, list[int]] = NodeTable(
            max_senders, lambda sender, _: sender in connected, remembered=max_senders
        )

    def accept(self, sender: UUID, sequence: int) -> bool:
        """Return whether a number is new, and record it."""
        recent = self._recent.get(sender, [])
        is_evicted = len(recent) == _WINDOW_SIZE and sequence < recent[0]
        is_too_old = bool(recent) and sequence < recent[-1] - _WINDOW
        if is_evicted or is_too_old or sequence in recent:
            return False
        insort(recent, sequence)
        self._recent[sender] = recent[-_WINDOW_SIZE:]
        return True
