"""Counts what was published on each topic since certain moments."""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Generic, Protocol, TypeVar


class Counted(Hashable, Protocol):
    """A topic as far as its messages are counted."""

    mark: int
    """The newest mark when its last message was published."""
    messages: int


T = TypeVar("T", bound=Counted)


class Checkpoints(Generic[T]):
    """Moments that a publisher and its subscribers refer to, to find out what was lost with a connection.

    A subscriber knows the last mark that reached it, and counts for each topic what it received since. The publisher
    knows what it published since. Both costs no work for messages, apart from the first one of a topic after a mark.

    Attributes:
        newest: the last mark, named by its time; 0 for none.
    """

    def __init__(self) -> None:
        self.newest = 0
        self._before: dict[int, dict[T, int]] = {}
        """For each mark, the topics with messages until the next mark, and how many each had had before."""

    def __len__(self) -> int:
        return sum(map(len, self._before.values()))

    def make(self, now: int) -> int:
        """Return a mark for this moment: the newest one if nothing was published since."""
        if not self.newest or self._before[self.newest]:
            self.newest = now
            self._before[now] = {}
        return self.newest

    def note(self, topic: T) -> None:
        """Handle the first message of a topic since the newest mark, before it is counted."""
        topic.mark = self.newest
        if self.newest:
            self._before[self.newest][topic] = topic.messages

    def remove(self, topic: T) -> None:
        """Forget a topic."""
        for counts in self._before.values():
            counts.pop(topic, None)

    def since(self, mark: int) -> dict[T, int]:
        """Return how many messages each topic has had since a mark."""
        before: dict[T, int] = {}
        for at in reversed(self._before):
            if at < mark:
                break
            before.update(self._before[at])
        return {topic: topic.messages - count for topic, count in before.items()}

    def keep(self, needed: Collection[int]) -> None:
        """Remove all marks but these."""
        if not needed:
            self._before.clear()
            self.newest = 0
        older: dict[T, int] | None = None
        for at, counts in list(self._before.items()):
            if at in needed:
                older = counts
            elif at != self.newest:
                del self._before[at]
                if older is not None:  # these topics had no messages between the older mark and this one
                    older.update({topic: count for topic, count in counts.items() if topic not in older})
