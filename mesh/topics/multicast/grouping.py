"""Decides which subscribers on one link share a feed.

A message enters a feed only if all members get its topic, and a subscriber is in at most one feed. So nobody receives
what it did not ask for or may not read, and a feed needs only one key. Each group therefore forms around its heaviest
topic, and is split for another topic only if both parts are large enough to justify a feed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import TypeVar

S = TypeVar("S", bound=Hashable)
_NEGLIGIBLE = 10
"""A group is not split for a topic whose load is this many times smaller than the group's."""


def group(audiences: Iterable[tuple[set[S], int]], is_worthwhile: Callable[[set[S]], bool]) -> list[set[S]]:
    """Return disjoint groups of subscribers.

    Args:
        audiences: the subscribers of each busy topic, and its load.
        is_worthwhile: returns whether a set of subscribers justifies a feed.
    """
    groups: list[tuple[set[S], int]] = []
    for audience, load in sorted(audiences, key=lambda item: -len(item[0]) * item[1]):
        ungrouped, refined = set(audience), []
        for members, main_load in groups:
            ungrouped -= members
            inside, outside = members & audience, members - audience
            if _NEGLIGIBLE * load >= main_load and is_worthwhile(inside) and is_worthwhile(outside):
                refined += [(inside, main_load), (outside, main_load)]
            else:
                refined.append((members, main_load))
        groups = [*refined, (ungrouped, load)] if is_worthwhile(ungrouped) else refined
    return [members for members, _ in groups]
