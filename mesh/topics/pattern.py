"""Subscription patterns: a topic prefix, or a pattern with wildcards."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Generic, TypeVar

from covey.errors import OptionError

MAX_TOPIC_BYTES = 0xFFFF
"""The limit for a topic or a prefix."""
MAX_PATTERN_BYTES = 4096
"""The limit for a pattern with wildcards."""
_PATTERN_OVERHEAD, _STAR_OVERHEAD = 500, 500
"""Bytes of memory for a pattern without its text, and for each of its wildcards."""
_Level = Callable[[bytes], bool]
P = TypeVar("P", bound=Hashable)


class TopicPattern:
    """A pattern that is compared with topics level by level. Levels are the parts between slashes.

    `*` matches one level or a part of one, and `**` any number of levels, including none. A pattern without wildcards
    is a prefix: `temp/` matches `temp/kitchen`. Matching takes O(pattern levels * topic levels) comparisons.

    Attributes:
        text: the pattern as it was given.
        prefix: the start of every matching topic. Publishers that do not support wildcards get this instead.
        is_prefix: whether every topic with this prefix matches.
        size: its approximate memory use in bytes.

    Raises:
        OptionError: `**` is not a level of its own, or the pattern is too long.
    """

    __slots__ = ("_levels", "is_prefix", "prefix", "size", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        encoded = text.encode()
        self.is_prefix = b"*" not in encoded
        self.prefix = encoded
        self.size = _PATTERN_OVERHEAD + 2 * len(encoded) + _STAR_OVERHEAD * encoded.count(b"*")
        self._levels: list[_Level | None] = []
        limit = MAX_TOPIC_BYTES if self.is_prefix else MAX_PATTERN_BYTES
        if len(encoded) > limit:
            raise OptionError("pattern", f"must have at most {limit} bytes; got {len(encoded)}")
        if self.is_prefix:
            return
        literal, _, _ = encoded.partition(b"*")
        # `robot/**` also matches `robot`.
        self.prefix = literal[:-1] if encoded[len(literal) :].startswith(b"**") and literal else literal
        for level in encoded.split(b"/"):
            if level == b"**":
                if not self._levels or self._levels[-1] is not None:
                    self._levels.append(None)
            elif b"**" in level:
                raise OptionError(
                    "pattern", f"must have ** as a level of its own, between slashes; got {text!r}"
                )
            else:
                self._levels.append(_level(level))

    def fits(self, topic: bytes) -> bool:
        """Whether a topic matches."""
        if not topic.startswith(self.prefix):
            return False
        return self.is_prefix or _match(self._levels, topic.split(b"/"))

    def __repr__(self) -> str:
        return f"TopicPattern({self.text!r})"


class PatternIndex(Generic[P]):
    """Finds the owners of the patterns that match a topic.

    It does one lookup for each distinct prefix length, so the time does not depend on the number of patterns.
    """

    def __init__(self) -> None:
        self._entries: dict[bytes, dict[P, TopicPattern]] = {}
        self._lengths: Counter[int] = Counter()

    def add(self, owner: P, pattern: TopicPattern) -> None:
        """Add a pattern. Each owner has at most one."""
        entries = self._entries.get(pattern.prefix)
        if entries is None:
            entries = self._entries[pattern.prefix] = {}
            self._lengths[len(pattern.prefix)] += 1
        entries[owner] = pattern

    def remove(self, owner: P, pattern: TopicPattern) -> None:
        """Remove an owner's pattern, if present."""
        entries = self._entries.get(pattern.prefix, {})
        if entries.pop(owner, None) is not None and not entries:
            del self._entries[pattern.prefix]
            self._lengths[len(pattern.prefix)] -= 1
            if not self._lengths[len(pattern.prefix)]:
                del self._lengths[len(pattern.prefix)]

    def find(self, topic: bytes) -> Iterator[P]:
        """Yield the owners of the patterns that match a topic."""
        for length in self._lengths:
            if length <= len(topic):
                for owner, pattern in self._entries.get(topic[:length], {}).items():
                    if pattern.is_prefix or pattern.fits(topic):
                        yield owner


def without_mqtt(text: str) -> str:
    """Translate MQTT's wildcards: the level `+` becomes `*`, and `#` becomes `**`."""
    stars = {"+": "*", "#": "**"}
    return "/".join(stars.get(level, level) for level in text.split("/"))


def _match(pattern: Sequence[_Level | None], topic: Sequence[bytes]) -> bool:
    """Compare level by level. On a mismatch, backtrack and let the last `**` consume one more level."""
    at = position = 0
    star = -1
    star_position = 0
    while position < len(topic):
        level = pattern[at] if at < len(pattern) else _match_nothing
        if level is None:
            star, star_position = at, position
            at += 1
        elif level(topic[position]):
            at += 1
            position += 1
        elif star >= 0:
            star_position += 1
            at, position = star + 1, star_position
        else:
            return False
    return all(level is None for level in pattern[at:])


def _match_nothing(_level: bytes) -> bool:
    return False


def _level(pattern: bytes) -> _Level:
    """Return a function that checks one level of a topic."""
    if pattern == b"*":
        return lambda _level: True
    if b"*" not in pattern:
        return pattern.__eq__
    first, *parts, last = pattern.split(b"*")
    shortest = len(first) + len(last)

    def fits(level: bytes) -> bool:
        if len(level) < shortest or not (level.startswith(first) and level.endswith(last)):
            return False
        at, end = len(first), len(level) - len(last)
        for part in parts:
            at = level.find(part, at, end)
            if at < 0:
                return False
            at += len(part)
        return True

    return fits
