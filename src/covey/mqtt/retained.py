"""The retained messages of a broker's clients. No I/O."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator
from typing import NamedTuple
from uuid import UUID

from covey.bounded import BoundedTable

from .filters import LevelTree
from .messages import Batch

MOST_RETAINED = 100_000
"""Topics with a retained message."""
MOST_OCTETS = 256 << 20
"""Octets of all retained messages."""
HALF_TICK = 5e-7
"""Half of the least time between two changes of a topic. Seconds."""
CLEARED_FOR = 86400.0
"""Seconds for which it is known that a topic was cleared, so that a broker that was away does not bring it back."""


class RetainedMessage(NamedTuple):
    """A message, and when it was retained."""

    batch: Batch
    at: float
    """From `RetainedMessages.now`."""
    keeper: UUID
    """The broker that keeps it in the mesh."""
    ends: float
    """Monotonic time after which it is deleted; infinite for never."""


class RetainedMessages:
    """One message for each topic, within limits.

    Args:
        lifetime: seconds after which the messages of this broker's clients are deleted; infinite for never.

    Attributes:
        cleared: topics that were cleared, with the time from `now`.
        changed: topics that changed, if somebody stores them.
    """

    def __init__(self, lifetime: float = math.inf) -> None:
        self.cleared: BoundedTable[str, float] = BoundedTable(MOST_RETAINED)
        self.changed: set[str] | None = None
        self._lifetime = lifetime
        self._first_end = math.inf
        """No message ends before this time."""
        self._tree: LevelTree[RetainedMessage] = LevelTree()
        self._by_topic: dict[str, RetainedMessage] = {}
        self._octets = 0

    def __len__(self) -> int:
        return len(self._by_topic)

    def get(self, topic: str) -> RetainedMessage | None:
        """Return the message of a topic."""
        return self._by_topic.get(topic)

    def all(self) -> Iterable[RetainedMessage]:
        """Return all messages."""
        return self._by_topic.values()

    def known_at(self, topic: str) -> float:
        """Return when a topic got its message, or was cleared; 0 if nothing is known of it."""
        known = self._by_topic.get(topic)
        return known.at if known is not None else self.cleared.get(topic, 0.0)

    def now(self, topic: str) -> float:
        """Return the time in seconds since 1970, and after all that is known of a topic.

        So the order of changes is right at all brokers, even if their clocks differ.
        """
        return max(time.time(), self.known_at(topic) + 2 * HALF_TICK)

    def clear(self, topic: str, at: float) -> bool:
        """Delete the message of a topic, and remember that; return whether there was one."""
        while self.cleared and next(iter(self.cleared.values())) < at - CLEARED_FOR:
            self.cleared.popitem(last=False)
        self.cleared[topic] = at
        self._note(topic)
        return self.remove(topic)

    def put(self, batch: Batch, at: float, keeper: UUID, *, is_own: bool = False) -> bool:
        """Retain the last message of a batch; return False if there is no room.

        Args:
            batch: of one topic.
            at: from `now` of the broker whose client published it.
            keeper: the broker that keeps it in the mesh.
            is_own: whether it is this one.
        """
        ends = batch.expires or math.inf
        if is_own:
            age = max(0.0, time.time() - at)
            ends = min(ends, time.monotonic() + self._lifetime - age)
        one = RetainedMessage(batch.with_payloads(batch.payloads[-1:]), at, keeper, ends)
        self.remove(batch.topic)
        size = _size(one)
        if len(self._by_topic) >= MOST_RETAINED or self._octets + size > MOST_OCTETS:
            return False
        self.cleared.pop(batch.topic, None)
        self._octets += size
        self._by_topic[batch.topic] = one
        self._tree.add(batch.topic, one)
        self._first_end = min(self._first_end, ends)
        self._note(batch.topic)
        return True

    def remove(self, topic: str) -> bool:
        """Delete the message of a topic; return whether there was one."""
        former = self._by_topic.pop(topic, None)
        if former is None:
            return False
        self._octets -= _size(former)
        self._tree.remove(topic)
        self._note(topic)
        return True

    def _note(self, topic: str) -> None:
        if self.changed is not None:
            self.changed.add(topic)

    def within(self, name: str) -> Iterator[RetainedMessage]:
        """Yield the messages of all topics that match a filter."""
        now = time.monotonic()
        return (one for one in list(self._tree.within(name)) if one.ends > now)

    def ended(self) -> list[RetainedMessage]:
        """Return the messages that are to be deleted now."""
        now = time.monotonic()
        if now < self._first_end:
            return []
        self._first_end = min(
            (one.ends for one in self._by_topic.values() if one.ends > now), default=math.inf
        )
        return [one for one in self._by_topic.values() if one.ends <= now]


def _size(one: RetainedMessage) -> int:
    return 500 + len(one.batch.topic) + len(one.batch.payloads[0]) + len(one.batch.properties)
