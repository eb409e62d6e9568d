"""Finds the topics that match a pattern, without comparing it with all of them."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from operator import attrgetter
from typing import Protocol

from .pattern import TopicPattern, end_keys, level_keys

_MAX_LEVELS = 16
"""Topics with more levels are candidates for every pattern, which bounds the memory of the index."""
_MAX_STALE_BYTES = 2 << 20
"""The index is rebuilt when the evicted topics that it still refers to take this much memory. Removing each by itself
would cost more than a rare rebuild."""
_TOPIC_OVERHEAD = 200
"""The bytes that each evicted topic counts for in `_MAX_STALE_BYTES`, in addition to its name."""
_FEW = 8
"""Comparing this many topics with a pattern is faster than looking for fewer candidates."""
_INTERSECTION_SPEEDUP = 8
"""Intersecting sets is at least this many times faster for each topic than comparing it with a pattern."""
_by_name = attrgetter("encoded")
_KeysOf = Callable[[bytes], Iterable[bytes]]


class Named(Protocol):
    """A topic, with its name as text and in UTF-8."""

    name: str
    encoded: bytes
    is_exact_only: bool


class _Levels[T: Named]:
    """Topics by the keys of their levels."""

    def __init__(self, keys_of: _KeysOf) -> None:
        self._keys_of = keys_of
        self._by_key: dict[bytes, list[T]] = {}
        self._keys: list[bytes] = []
        self._deep: list[T] = []
        self._is_sorted = True

    def add(self, topic: T) -> None:
        if topic.encoded.count(b"/") >= _MAX_LEVELS:
            self._deep.append(topic)
            return
        for key in self._keys_of(topic.encoded):
            if key not in self._by_key:
                self._by_key[key] = []
                self._is_sorted = False
                self._keys.append(key)
            self._by_key[key].append(topic)

    def starting_with(self, start: bytes, limit: int) -> list[list[T]] | None:
        """Return groups of the topics that may have a key with this start; None if there are at least `limit`."""
        keys = self._keys
        groups = [self._deep]
        count = len(self._deep)
        if not self._is_sorted:
            keys.sort()
            self._is_sorted = True
        for index in range(bisect_left(keys, start), len(keys)):
            key = keys[index]
            if count >= limit or not key.startswith(start):
                break
            group = self._by_key[key]
            groups.append(group)
            count += len(group)
        return groups if count < limit else None


class TopicIndex[T: Named]:
    """Indexes a table's topics by name and by level. Each index is built when it is first needed.

    Args:
        topics: the table's topics by name. Report each change with `add` or `remove`.
    """

    def __init__(self, topics: Mapping[str, T]) -> None:
        self._topics = topics
        self._sorted: list[T] | None = None
        self._levels: dict[_KeysOf, _Levels[T]] = {}
        self._is_sorted = False
        self._stale_bytes = 0

    def add(self, topic: T) -> None:
        """Index a new topic."""
        self._is_sorted = False
        if self._sorted is not None:
            self._sorted.append(topic)
        for levels in self._levels.values():
            levels.add(topic)

    def remove(self, topic: T) -> None:
        """Record that a topic was evicted."""
        self._stale_bytes += _TOPIC_OVERHEAD + len(topic.encoded)
        if self._stale_bytes > _MAX_STALE_BYTES:
            self._sorted = None
            self._levels = {}
            self._stale_bytes = 0

    def with_prefix(self, prefix: bytes) -> list[T]:
        """Return the topics with a prefix, sorted by name."""
        order = self._sort()
        return self._visible(order[_range(order, prefix)])

    def matching(self, pattern: TopicPattern) -> list[T]:
        """Return the topics that match a pattern, sorted by name."""
        if pattern.is_prefix:
            return self.with_prefix(pattern.prefix)
        if pattern.is_exact:
            exact = self._topics.get(pattern.text)
            return [] if exact is None else [exact]
        found = {topic for topic in self._candidates(pattern) if pattern.matches(topic.encoded)}
        return sorted(self._visible(found), key=_by_name)

    def _visible(self, topics: Iterable[T]) -> list[T]:
        """Leave out topics that need an exact pattern, and evicted ones, which stay until the index is rebuilt."""
        # A new topic may have taken the name of an evicted one.
        return [
            topic for topic in topics if self._topics.get(topic.name) is topic and not topic.is_exact_only
        ]

    def _candidates(self, pattern: TopicPattern) -> Iterable[T]:
        """Return the topics that share the pattern's prefix or its rarest levels, whichever are fewer."""
        order = self._sort()
        span = _range(order, pattern.prefix)
        prefix_count = span.stop - span.start

        # Every match has the prefix and all keys of the pattern, so each of those yields a complete set of candidates.
        smallest_count = prefix_count
        choices: list[tuple[int, list[list[T]]]] = []
        for keys_of, keys in ((level_keys, pattern.keys), (end_keys, pattern.end_keys)):
            for key in reversed(keys):
                if smallest_count <= _FEW:
                    break
                # A set is worth having if it is smaller than that of the prefix, and if intersecting it costs less
                # than comparing the smallest set with the pattern.
                limit = min(prefix_count, _INTERSECTION_SPEEDUP * smallest_count)
                groups = self._levels_by(keys_of).starting_with(key, limit)
                if groups is None:
                    continue
                count = sum(map(len, groups))
                choices.append((count, groups))
                smallest_count = min(smallest_count, count)

        # A later, smaller set may have made an earlier one too large to be worth intersecting.
        max_count = _INTERSECTION_SPEEDUP * smallest_count
        rarest = [chain(*groups) for count, groups in choices if count <= max_count]
        if not rarest:
            return order[span]
        first, *others = rarest
        return set(first).intersection(*others)

    def _levels_by(self, keys_of: _KeysOf) -> _Levels[T]:
        if keys_of not in self._levels:
            levels = _Levels[T](keys_of)
            self._levels[keys_of] = levels
            for topic in self._topics.values():
                levels.add(topic)
        return self._levels[keys_of]

    def _sort(self) -> list[T]:
        if self._sorted is None:
            self._sorted = [*self._topics.values()]
            self._is_sorted = False
        if not self._is_sorted:  # Python's sort takes linear time if only the end is new.
            self._sorted.sort(key=_by_name)
            self._is_sorted = True
        return self._sorted


def _range[T: Named](order: list[T], prefix: bytes) -> slice:
    """Return where the topics with a prefix are in a sorted list."""
    begin = bisect_left(order, prefix, key=_by_name)
    # No UTF-8 text contains the byte 0xFF, so this key sorts after all topics with the prefix.
    end = bisect_left(order, prefix + b"\xff", key=_by_name)
    return slice(begin, end)
