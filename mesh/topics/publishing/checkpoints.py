"""Counts what was published on each topic since a checkpoint."""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Generic, Protocol, TypeVar


class Counted(Hashable, Protocol):
    """The part of a topic that checkpoints use."""

    mark: int
    """The newest checkpoint at the time of its last message."""
    messages: int


T = TypeVar("T", bound=Counted)


class Checkpoints(Generic[T]):
    """Shared reference points from which a publisher and its subscribers count what a broken connection lost.

    A subscriber counts per topic what it has received since the last checkpoint that reached it, and the publisher
    knows what it has published since. Only the first message of a topic after a checkpoint causes any work.

    Attributes:
        newest: the timestamp of the newest checkpoint; 0 for none.
    """

    def __init__(self) -> None:
        self.newest = 0
        self._before: dict[int, dict[T, int]] = {}
        """For each checkpoint, the topics that had messages before the next one, with their message counts at its
        start."""

    def __len__(self) -> int:
        return sum(map(len, self._before.values()))

    def make(self, now: int) -> int:
        """Return a checkpoint for the current time, reusing the newest if nothing was published since."""
        if not self.newest or self._before[self.newest]:
            self.newest = now
            self._before[now] = {}
        return self.newest

    def note(self, topic: T) -> None:
        """Record a topic's count before its first message since the newest checkpoint."""
        topic.mark = self.newest
        if self.newest:
            self._before[self.newest][topic] = topic.messages

    def remove(self, topic: T) -> None:
        """Forget a topic."""
        for counts in self._before.values():
            counts.pop(topic, None)

    def since(self, mark: int) -> dict[T, int]:
        """Return how many messages each topic has had since a checkpoint."""
        before: dict[T, int] = {}
        for at in reversed(self._before):
            if at < mark:
                break
            before.update(self._before[at])
        return {topic: topic.messages - count for topic, count in before.items()}

    def keep(self, needed: Collection[int]) -> None:
        """Remove all checkpoints except those in `needed`."""
        if not needed:
            self._before.clear()
            self.newest = 0
        older: dict[T, int] | None = None
        for at, counts in list(self._before.items()):
            if at in needed:
                older = counts
            elif at != self.newest:
                del self._before[at]
                if older is not None:  # These topics had no messages between the two checkpoints.
                    older.update({topic: count for topic, count in counts.items() if topic not in older})
