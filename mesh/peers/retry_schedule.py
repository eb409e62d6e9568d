"""The schedule of all repeated attempts to reach a node, or to reach it by a better path."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from math import inf
from uuid import UUID

from covey.bounded import BoundedTable
from covey.discovery.announce.precautions import TokenBucket

_MAX_NODES = 4096
_MIN_SCAN_INTERVAL = 0.05
_SPREAD = 2.0
"""Seconds within which `retry_all` makes all attempts of a kind."""


class Attempt(enum.Enum):
    """A kind of attempt: its first and longest delay in seconds, the backoff, and the budget for all nodes together."""

    # fmt: off
    #             first  longest  backoff  per second  burst
    FIND =       (2.0,   60.0,    1.25,    1.0,        5.0)
    """Query a lost node. After a partition, any one that answers shows that it has healed."""
    MEET =       (4.0,   4.0,     1.0,     1e6,        1e6)
    """Repeat a query through a hub. It travels over TCP, so it is far more often late than lost."""
    CHECK_PORT = (5.0,   5.0,     1.0,     0.2,        1.0)
    """Check whether a peer's port is still unreachable. The peers take turns, which keeps idle traffic constant."""
    QUERY_UDP =  (1.0,   5.0,     5.0,     0.4,        8.0)
    """Query a peer by UDP. Its reply moves the datagrams of both ends away from the hub."""
    # fmt: on

    def __init__(self, first: float, longest: float, backoff: float, rate: float, burst: float) -> None:
        self.first, self.longest, self.backoff, self.rate, self.burst = first, longest, backoff, rate, burst


@dataclass(slots=True)
class _Entry:
    due: float
    delay: float
    count: int = 0


class RetrySchedule:
    """The next attempt of each kind for each node. All times are monotonic seconds.

    Attributes:
        wake_at: when to call `pop_due`; infinite for never.
    """

    def __init__(self) -> None:
        self.wake_at = inf
        self._entries = {kind: BoundedTable[UUID, _Entry](_MAX_NODES) for kind in Attempt}
        self._budgets = {kind: TokenBucket(kind.rate, kind.burst) for kind in Attempt}
        self._due = dict.fromkeys(Attempt, inf)
        self._unlimited_until = dict.fromkeys(Attempt, -inf)
        self._scanned_at = -inf

    def __len__(self) -> int:
        return sum(map(len, self._entries.values()))

    def nodes(self, kind: Attempt) -> list[UUID]:
        """Return the nodes that have an attempt of this kind planned."""
        return list(self._entries[kind])

    def has(self, kind: Attempt, uuid: UUID) -> bool:
        """Whether an attempt is planned."""
        return uuid in self._entries[kind]

    def add(self, kind: Attempt, uuid: UUID, now: float, delay: float | None = None) -> None:
        """Start retrying, unless that has started. With an infinite `delay`, only `retry_all` causes an attempt."""
        if uuid not in self._entries[kind]:
            self._entries[kind][uuid] = _Entry(inf, kind.first if delay is None else delay)
            self.hasten(kind, uuid, now + self._entries[kind][uuid].delay)

    def hasten(self, kind: Attempt, uuid: UUID, due: float) -> None:
        """Make a planned attempt no later than `due`."""
        if (entry := self._entries[kind].get(uuid)) is not None:
            entry.due = min(entry.due, due)
            self._due[kind], self.wake_at = min(self._due[kind], due), min(self.wake_at, due)

    def cancel(self, kind: Attempt, uuid: UUID) -> bool:
        """Stop retrying; return whether an attempt was planned."""
        return self._entries[kind].pop(uuid, None) is not None

    def retry_all(self, kind: Attempt, now: float) -> None:
        """Make all attempts of a kind soon and regardless of the budget, because the network may have recovered."""
        if now >= self._unlimited_until[kind]:
            self._unlimited_until[kind] = now + _SPREAD
            for number, uuid in enumerate(entries := self._entries[kind]):
                entries[uuid].due = entries[uuid].due if entries[uuid].due >= now else inf
                self.hasten(kind, uuid, now + _SPREAD * number / len(entries))

    def pop_due(self, now: float) -> list[tuple[Attempt, UUID, int]]:
        """Return the attempts to make now, each with its number from 1, and plan the next ones."""
        ready = [attempt for kind in Attempt if now >= self._due[kind] for attempt in self._pop(kind, now)]
        self._scanned_at, self.wake_at = now, min(self._due.values())
        return ready

    def _pop(self, kind: Attempt, now: float) -> list[tuple[Attempt, UUID, int]]:
        entries, ready = self._entries[kind], []
        overdue = sorted((entry.due, uuid) for uuid, entry in entries.items() if entry.due <= now)
        for _, uuid in overdue:
            if self._scanned_at >= self._unlimited_until[kind] and not self._budgets[kind].take(now):
                break
            entry = entries[uuid]
            if entry.delay < inf:
                entry.delay = min(kind.backoff * entry.delay, kind.longest)
            entry.due, entry.count = now + entry.delay, entry.count + 1
            ready.append((kind, uuid, entry.count))
        pause = _MIN_SCAN_INTERVAL if len(ready) == len(overdue) else 1 / kind.rate
        self._due[kind] = max(min((entry.due for entry in entries.values()), default=inf), now + pause)
        return ready
