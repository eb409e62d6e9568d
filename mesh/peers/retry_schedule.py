"""Schedules attempts to reach lost peers, with exponential backoff."""

from __future__ import annotations

from math import inf
from uuid import UUID

from covey.discovery.announce.precautions import TokenBucket

_BACKOFF = 1.25
"""Backoff factor, chosen so that a returning peer is found within a fifth of its absence."""
_MAX_DELAY = 60.0
_MAX_PEERS = 4096
_RATE, _BURST = 1.0, 5.0
"""Attempts per second for all peers together. After a partition, any one of them shows that it has healed."""
_MIN_SCAN_INTERVAL = 0.05


class RetrySchedule:
    """The next attempt for each lost peer. All times are monotonic seconds.

    Args:
        first_delay: the delay before the first attempt.
        spread: the time within which all peers are retried once one returns, because the network may have recovered.
    """

    def __init__(self, first_delay: float = 2.0, spread: float = 2.0) -> None:
        self._first_delay = first_delay
        self._spread = spread
        self._attempts: dict[UUID, tuple[float, float]] = {}
        """The time of each peer's next attempt, and its current delay."""
        self._due = inf
        self._retry_all_until = self._scanned_at = -inf
        self._limit = TokenBucket(_RATE, _BURST)

    def __len__(self) -> int:
        return len(self._attempts)

    def add(self, uuid: UUID, now: float) -> None:
        """Start retrying a peer."""
        if len(self._attempts) < _MAX_PEERS:
            self._schedule(uuid, now + self._first_delay, self._first_delay)

    def cancel(self, uuid: UUID) -> bool:
        """Stop retrying a peer; return whether it was being retried."""
        return self._attempts.pop(uuid, None) is not None

    def clear(self) -> None:
        """Stop retrying all peers."""
        self._attempts.clear()
        self._due = inf

    def returned(self, uuid: UUID, now: float) -> None:
        """Handle a peer that has entered. If it was lost, retry all others soon."""
        if self.cancel(uuid) and now >= self._retry_all_until:
            self._retry_all_until = now + self._spread
            for number, (lost, (due, delay)) in enumerate(list(self._attempts.items())):
                turn = now + self._spread * number / len(self._attempts)
                self._schedule(lost, turn if due < now else min(due, turn), delay)

    def next_timeout(self) -> float:
        """Return when to call `pop_due`; infinite for never."""
        return self._due

    def pop_due(self, now: float) -> list[UUID]:
        """Return the peers to try now, and schedule their next attempts."""
        overdue = sorted((due, uuid.int, uuid) for uuid, (due, _) in self._attempts.items() if due <= now)
        retries_all = self._scanned_at < self._retry_all_until
        ready = [uuid for _, _, uuid in overdue if retries_all or self._limit.take(now)]
        for uuid in ready:
            delay = min(_BACKOFF * self._attempts[uuid][1], _MAX_DELAY)
            self._schedule(uuid, now + delay, delay)
        pause = _MIN_SCAN_INTERVAL if len(ready) == len(overdue) else 1 / _RATE
        self._scanned_at = now
        self._due = max(min((due for due, _ in self._attempts.values()), default=inf), now + pause)
        return ready

    def _schedule(self, uuid: UUID, due: float, delay: float) -> None:
        self._attempts[uuid] = due, delay
        self._due = min(self._due, due)
