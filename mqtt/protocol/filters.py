"""MQTT topics and topic filters, and their counterparts in covey."""

import re
from collections.abc import Iterator
from typing import Any, Final

from .messages import text_size
from .packets import BAD_FILTER, BAD_TOPIC, FORBIDDEN_CHARACTERS, PROTOCOL_ERROR, PacketRefused

CALL: Final = "$call/"
ANSWER: Final = "$answer/"
ERROR: Final = "$error/"
SERVE: Final = "$serve/"
STATUS: Final = "$SYS/"
BRIDGE_STATE: Final = "$SYS/broker/connection/"
"""mosquitto bridges publish their state here by default, including as a will. This broker does not forward it."""
INTERNAL: Final = "$covey/"
"""The prefix of the topics and services that members use among themselves. Clients cannot use them."""
_SHARE: Final = "$share/"
RESERVED: Final = (CALL, ANSWER, ERROR, SERVE, STATUS, _SHARE, INTERNAL)
"""Prefixes of topics that have a meaning to the broker, and do not pass between clients and the mesh."""
_TRANSFER = re.compile(r"blocks/[^/]+/\$(transfer/|relay$)")
_MAX_PATTERN = 4096
"""Maximum length of a covey pattern, in bytes."""
MAX_LEVELS = 200
"""Maximum number of levels in a topic or filter."""
MAX_TOPIC = 0xFFFF
"""Maximum length of a topic, in bytes."""
_LEVEL_OVERHEAD = 300
Levels = tuple[str, ...]
"""A topic or filter, split at its slashes."""


def contains_wildcard(text: str) -> bool:
    """Whether a text contains one of MQTT's wildcard characters."""
    return "+" in text or "#" in text


def is_of_transfer(name: str) -> bool:
    """Whether a topic or a service carries the blocks of `covey send`, which are only for members."""
    return "$" in name and _TRANSFER.match(name) is not None


def check_name(name: str) -> None:
    """Raise PacketRefused unless a client may use a name as a mesh topic, where + and # are not special."""
    if not name or name.count("/") >= MAX_LEVELS:
        raise PacketRefused(
            BAD_TOPIC, f"the topic {name[:80]!r} is empty, or has more than {MAX_LEVELS} levels"
        )
    # `isprintable` is a fast path that spares most names the search.
    if not name.isprintable() and FORBIDDEN_CHARACTERS.search(name):
        raise PacketRefused(BAD_TOPIC, f"the topic {name[:80]!r} has a control character")
    # A character has at most four bytes, so shorter names need not be encoded.
    if len(name) > MAX_TOPIC // 4 and len(name.encode()) > MAX_TOPIC:
        raise PacketRefused(BAD_TOPIC, f"the topic {name[:80]!r} has more than {MAX_TOPIC} bytes")


def check_topic(name: str) -> None:
    """Raise PacketRefused unless a name is a valid topic in MQTT."""
    check_name(name)
    if contains_wildcard(name):
        raise PacketRefused(BAD_TOPIC, f"the topic {name[:80]!r} has a wildcard")


def check_filter(name: str) -> None:
    """Raise PacketRefused unless a filter is valid."""
    levels = name.split("/")
    has_partial_wildcard = any(len(level) > 1 and contains_wildcard(level) for level in levels)
    has_misplaced_wildcard = has_partial_wildcard or "#" in levels[:-1]
    if not name or has_misplaced_wildcard or len(levels) > MAX_LEVELS:
        raise PacketRefused(
            BAD_FILTER, f"{name[:80]!r} is not a topic filter, or has more than {MAX_LEVELS} levels"
        )


def split_share(name: str) -> tuple[str, str]:
    """Return a subscription's share group (empty if it is not shared) and its filter."""
    if not name.startswith(_SHARE):
        return "", name
    group, _, inner = name[len(_SHARE) :].partition("/")
    if not group or contains_wildcard(group):
        raise PacketRefused(
            PROTOCOL_ERROR, f"{name[:80]!r} is not a shared subscription: $share/GROUP/FILTER"
        )
    return group, inner


def matches(name: str, topic: str) -> bool:
    """Whether a topic matches a filter."""
    # A leading wildcard does not match topics that begin with $ (4.7.2).
    if name.startswith(("+", "#")) and topic.startswith("$"):
        return False
    return includes(tuple(name.split("/")), tuple(topic.split("/")))


def pattern_of(name: str) -> str:
    """Return a covey pattern for all topics that match a filter, and perhaps some more.

    covey treats a star in a topic as a wildcard.
    """
    if name == "#":
        return ""
    levels = name.split("/")
    for index, level in enumerate(levels):
        if level == "#":
            levels[index] = "**"
        elif level == "+" or "*" in level:
            levels[index] = "*"
    if "*" not in "".join(levels):
        levels.append("**")  # `a/**` also matches the topic `a` itself.
    pattern = "/".join(levels)
    if len(pattern.encode()) <= _MAX_PATTERN:
        return pattern
    # The pattern is too long, so the levels before the first wildcard serve as a prefix.
    return name[: name.rfind("/", 0, _first_wildcard(name)) + 1]


def _first_wildcard(name: str) -> int:
    return len(name.partition("+")[0].partition("#")[0].partition("*")[0])


def explicit_prefix(pattern: str) -> str:
    """Return a pattern for all topics with a prefix, even if that ends inside a level."""
    if "*" in pattern:
        return pattern  # A pattern with wildcards is no plain prefix.
    if not pattern or pattern.endswith("/"):
        return pattern  # The prefix ends at the border of a level already.
    explicit = f"{pattern}*/**"
    if len(explicit.encode()) > _MAX_PATTERN:
        return pattern[: pattern.rfind("/") + 1]
    return explicit


def includes(wide: Levels, narrow: Levels) -> bool:
    """Whether a filter matches a topic, or everything that another filter matches. A leading `$` is not special."""
    for level, other in zip(wide, narrow, strict=False):
        if level == "#":
            return True
        if other == "#":  # `#` matches several levels, whereas even `+` matches only one.
            return False
        if level not in (other, "+"):
            return False
    # `a/#` also matches `a` itself.
    return len(wide) == len(narrow) or wide[len(narrow) :] == ("#",)


def generalize(first: Levels, second: Levels) -> Levels:
    """Return the narrowest filter that includes two others."""
    levels: list[str] = []
    for level, other in zip(first, second, strict=False):
        if "#" in (level, other):
            return (*levels, "#")
        levels.append(level if level == other else "+")
    return tuple(levels) if len(first) == len(second) else (*levels, "#")


_Level = dict[str | None, Any]
"""A tree node: its children by name, and its own value under the key None."""


class LevelTree[T]:
    """A trie of values by topic or filter. Lookup time barely depends on the number of non-matching entries.

    A tree holds either filters, which `matching` compares with a topic, or topics, which `within` compares with a
    filter.
    """

    def __init__(self) -> None:
        self._root: _Level = {}

    def get(self, name: str) -> T | None:
        """Return the value of exactly this topic or filter."""
        level = self._root
        for part in name.split("/"):
            if part not in level:
                return None
            level = level[part]
        return level.get(None)

    def growth(self, name: str) -> int:
        """Return the memory, in bytes, needed for the new levels that adding a name would create."""
        level = self._root
        parts = name.split("/")
        for depth, part in enumerate(parts):
            if part not in level:
                return sum(map(_level_size, parts[depth:]))
            level = level[part]
        return 0

    def add(self, name: str, value: T) -> None:
        """Set the value of a topic or filter."""
        level = self._root
        for part in name.split("/"):
            level = level.setdefault(part, {})
        level[None] = value

    def remove(self, name: str) -> int:
        """Remove a name that is in the tree; return the number of bytes that this frees."""
        path = []
        level = self._root
        for part in name.split("/"):
            path.append((level, part))
            level = level[part]
        del level[None]
        freed = 0
        for parent, part in reversed(path):
            if parent[part]:  # Other names still need this level.
                break
            del parent[part]
            freed += _level_size(part)
        return freed

    def matching(self, topic: str) -> Iterator[T]:
        """Yield the values of all filters that match a topic."""
        parts = topic.split("/")
        stack = [(self._root, 0)]
        while stack:
            level, depth = stack.pop()
            # A leading wildcard does not match topics that begin with $ (4.7.2).
            has_wildcards = depth > 0 or not topic.startswith("$")
            if has_wildcards and "#" in level:
                yield level["#"][None]
            if depth == len(parts):
                if None in level:
                    yield level[None]
                continue
            if has_wildcards and "+" in level:
                stack.append((level["+"], depth + 1))
            # A topic from the mesh may have + or # as a level, which must not match those filters a second time.
            if parts[depth] in level and parts[depth] not in ("+", "#"):
                stack.append((level[parts[depth]], depth + 1))

    def within(self, name: str) -> Iterator[T]:
        """Yield the values of all topics that match a filter."""
        parts = name.split("/")
        stack = [(self._root, 0)]
        while stack:
            level, depth = stack.pop()
            wanted = parts[depth] if depth < len(parts) else None
            if wanted in (None, "#") and None in level:
                yield level[None]
            if wanted in ("#", "+"):
                is_root = level is self._root
                # `#` stays the wanted level all the way down.
                following = depth + 1 if wanted == "+" else depth
                for part, below in level.items():
                    if part is None:  # This key holds the level's own value.
                        continue
                    if is_root and part.startswith("$"):
                        # A leading wildcard matches no topic that begins with $.
                        continue
                    stack.append((below, following))
            elif wanted is not None and wanted in level:
                stack.append((level[wanted], depth + 1))


def size_of_levels(name: str) -> int:
    """Return the memory, in bytes, that the levels of a name take in a tree where no other name shares them."""
    return sum(map(_level_size, name.split("/")))


def _level_size(part: str) -> int:
    return _LEVEL_OVERHEAD + text_size(part)
