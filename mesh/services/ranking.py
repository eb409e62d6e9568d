"""Keeps items in order of a rank that changes often, without sorting them. No I/O."""

from collections import OrderedDict
from typing import TypeAlias

Rank: TypeAlias = tuple[float, ...]


class Ranking[T]:
    """Items by rank; among equals, the one that has had the rank longest comes first.

    `first` compares all distinct ranks, so there should be few of them.
    """

    def __init__(self) -> None:
        self._ranks: dict[T, Rank] = {}
        self._by_rank: dict[Rank, OrderedDict[T, None]] = {}

    def put(self, item: T, rank: Rank | None) -> None:
        """Give an item its rank; None removes it."""
        previous = self._ranks.get(item)
        if rank == previous:
            return
        if previous is not None:
            equals = self._by_rank[previous]
            del equals[item]
            if not equals:
                del self._by_rank[previous]
        if rank is None:
            del self._ranks[item]
            return
        self._ranks[item] = rank
        if rank not in self._by_rank:
            self._by_rank[rank] = OrderedDict()
        self._by_rank[rank][item] = None

    def first(self, below: Rank | None = None) -> T | None:
        """Return the item with the lowest rank; None if there is none, or its rank is not `below` the given one."""
        if not self._by_rank:
            return None
        rank = min(self._by_rank)
        if below is not None and rank >= below:
            return None
        return next(iter(self._by_rank[rank]))
