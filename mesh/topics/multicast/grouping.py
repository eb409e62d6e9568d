"""Decides which subscribers on one link share a feed, so that the publisher sends the fewest bytes.

A message enters a feed only if all members get its topic, and a subscriber is in at most one feed. So nobody receives
what it did not ask for or may not read, and a feed needs only one key. A group of n therefore saves n - 1 copies of the
topics that all its members get. The best groups are the subscribers that some topics have in common, except for those
that a better group has taken.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable
from functools import cache
from heapq import nlargest
from typing import TypeVar

from . import tuning

S = TypeVar("S", bound=Hashable)
_MIN_SAVED_COPIES = 0.01
"""Even a single member is worth a little, for an owner that wants a feed for it."""


def group(
    audiences: Iterable[tuple[Collection[S], int]],
    is_worthwhile: Callable[[frozenset[S]], bool],
    present: Iterable[Collection[S]] = (),
) -> list[frozenset[S]]:
    """Return disjoint groups of subscribers.

    Args:
        audiences: the subscribers of each busy topic, and its load.
        is_worthwhile: returns whether a set of subscribers justifies a feed.
        present: the groups that have a feed now.
    """
    loads = Counter[frozenset[S]]()
    for audience, load in audiences:
        loads[frozenset(audience)] += load
    is_worthwhile = cache(is_worthwhile)
    heaviest = nlargest(
        tuning.SEARCH_WIDTH,
        filter(is_worthwhile, loads),
        key=lambda audience: len(audience) * loads[audience],
    )
    candidates = _intersections(heaviest)
    everybody = frozenset[S]().union(*loads)
    intact = [members for group in present if (members := everybody.intersection(group))]

    @cache
    def savings(members: frozenset[S]) -> float:
        copies = max(len(members) - 1, _MIN_SAVED_COPIES)
        shared_load = sum(load for audience, load in loads.items() if members <= audience)
        saved = copies * shared_load
        keeps_group = any(group <= members for group in intact)
        return saved * tuning.HYSTERESIS if keeps_group else saved

    @cache
    def best(remaining: frozenset[S], breadth: int) -> tuple[float, list[frozenset[S]]]:
        """Return the savings and the groups of the best split found. It tries `breadth` choices for the first group."""
        choices = dict.fromkeys(candidate & remaining for candidate in candidates)
        worthwhile = (members for members in choices if members and is_worthwhile(members))
        most_saved: float = 0
        best_groups: list[frozenset[S]] = []
        for members in nlargest(breadth, worthwhile, key=savings):
            saved, others = best(remaining - members, max(1, breadth // 2))
            saved += savings(members)
            if saved > most_saved:
                most_saved = saved
                best_groups = [members, *others]
        return most_saved, best_groups

    _, groups = best(everybody, tuning.SEARCH_BREADTH)
    return groups


def _intersections(audiences: list[frozenset[S]]) -> list[frozenset[S]]:
    """Return the audiences and their intersections, with preference for those of the first ones."""
    found = dict.fromkeys(audiences)
    earlier: dict[frozenset[S], None] = {}
    for audience in audiences:
        overlaps = [audience & other for other in earlier]
        earlier |= dict.fromkeys([audience, *overlaps])
        if len(earlier) >= tuning.SEARCH_WIDTH:
            break
    return list(found | earlier)
