"""Topics and topic filters of MQTT, and what they are in covey."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from .packets import BAD_FILTER, BAD_TOPIC, FORBIDDEN_CHARACTERS, PROTOCOL_ERROR, PacketRefused

CALL: Final = "$call/"
ANSWER: Final = "$answer/"
ERROR: Final = "$error/"
SERVE: Final = "$serve/"
STATUS: Final = "$SYS/"
INTERNAL: Final = "$covey/"
"""The prefix of the topics and services that members use among themselves. They are not for clients."""
_SHARE: Final = "$share/"
RESERVED: Final = (CALL, ANSWER, ERROR, SERVE, STATUS, _SHARE, INTERNAL)
"""Prefixes of topics that have a meaning to the broker, and do not pass between clients and the mesh."""
OWN_TOPICS: Final = RESERVED
_LONGEST_PATTERN = 4096
"""Octets of a covey pattern."""
MAX_LEVELS = 200
"""Levels of a topic or filter."""
_MAX_TOPIC = 0xFFFF
"""Bytes of a topic."""
T = TypeVar("T")


def check_name(name: str) -> None:
    """Raise PacketRefused unless a client may use a name as a topic of the mesh, where + and # are not special."""
    if not name or name.count("/") >= MAX_LEVELS:
        raise PacketRefused(
            BAD_TOPIC, f"the topic {name[:80]!r} is empty, or has more than {MAX_LEVELS} levels"
        )
    if not name.isprintable() and FORBIDDEN_CHARACTERS.search(name):
        raise PacketRefused(BAD_TOPIC, f"the topic {name[:80]!r} has a control character")
    if len(name) > _MAX_TOPIC // 4 and len(name.encode()) > _MAX_TOPIC:
        raise PacketRefused(BAD_TOPIC, f"the topic {name[:80]!r} has more than {_MAX_TOPIC} bytes")


def check_topic(name: str) -> None:
    """Raise PacketRefused unless a name is a valid topic in MQTT."""
    check_name(name)
    if "+" in name or "#" in name:
        raise PacketRefused(BAD_TOPIC, f"the topic {name[:80]!r} has a wildcard")


def check_filter(name: str) -> None:
    """Raise PacketRefused unless a filter is valid."""
    levels = name.split("/")
    wrong = any(len(one) > 1 and ("+" in one or "#" in one) for one in levels)
    if not name or wrong or "#" in levels[:-1] or len(levels) > MAX_LEVELS:
        raise PacketRefused(BAD_FILTER, f"{name[:80]!r} is no topic filter")


def split_share(name: str) -> tuple[str, str]:
    """Return the group of a shared subscription, empty for others, and its filter."""
    if not name.startswith(_SHARE):
        return "", name
    group, _, inner = name[len(_SHARE) :].partition("/")
    if not group or "+" in group or "#" in group:
        raise PacketRefused(PROTOCOL_ERROR, f"{name[:80]!r} is no shared subscription: $share/GROUP/FILTER")
    return group, inner


def fits(name: str, topic: str) -> bool:
    """Whether a topic matches a filter."""
    levels, parts = name.split("/"), topic.split("/")
    if levels[0] in ("+", "#") and topic.startswith("$"):  # 4.7.2
        return False
    for level, part in zip(levels, parts, strict=False):
        if level == "#":
            return True
        if level not in ("+", part):
            return False
    return len(levels) == len(parts) or levels[len(parts) :] == ["#"]


def pattern_of(name: str) -> str:
    """Return a covey pattern for all topics that match a filter, and perhaps some more.

    covey has no pattern for one topic alone, and takes a star in a topic for a wildcard.
    """
    if name == "#":
        return ""
    levels = ["**" if one == "#" else "*" if one == "+" or "*" in one else one for one in name.split("/")]
    if "*" not in "".join(levels):
        levels.append("**")  # fits the topic itself, too
    pattern = "/".join(levels)
    return pattern if len(pattern.encode()) <= _LONGEST_PATTERN else name.partition("+")[0].partition("#")[0]


class _Level(Generic[T]):
    __slots__ = ("below", "here")

    def __init__(self) -> None:
        self.below: dict[str, _Level[T]] = {}
        self.here: dict[object, T] = {}


class LevelTree(Generic[T]):
    """Values by topic or by filter, found in a time that hardly depends on how many do not match.

    A tree holds either filters, which `matching` compares with a topic, or topics, which `within` compares with a
    filter.
    """

    def __init__(self) -> None:
        self._root: _Level[T] = _Level()

    def add(self, name: str, value: T, owner: object = None) -> None:
        """Set an owner's value for a topic or filter."""
        level = self._root
        for part in name.split("/"):
            level = level.below.setdefault(part, _Level())
        level.here[owner] = value

    def remove(self, name: str, owner: object = None) -> None:
        """Remove an owner's value, if it is there."""
        path, level = [], self._root
        for part in name.split("/"):
            if part not in level.below:
                return
            path.append((level, part))
            level = level.below[part]
        level.here.pop(owner, None)
        for above, part in reversed(path):
            if above.below[part].here or above.below[part].below:
                break
            del above.below[part]

    def matching(self, topic: str) -> Iterator[T]:
        """Yield the values of all filters that match a topic."""
        levels = topic.split("/")
        ahead = [(self._root, 0)]
        while ahead:
            level, at = ahead.pop()
            has_wildcards = at > 0 or not topic.startswith("$")  # 4.7.2
            if has_wildcards and "#" in level.below:
                yield from level.below["#"].here.values()
            if at == len(levels):
                yield from level.here.values()
                continue
            if has_wildcards and "+" in level.below:
                ahead.append((level.below["+"], at + 1))
            if levels[at] in level.below:
                ahead.append((level.below[levels[at]], at + 1))

    def within(self, name: str) -> Iterator[T]:
        """Yield the values of all topics that match a filter."""
        levels = name.split("/")
        ahead = [(self._root, 0)]
        while ahead:
            level, at = ahead.pop()
            wanted = levels[at] if at < len(levels) else ""
            if at == len(levels):
                yield from level.here.values()
            elif wanted in ("#", "+"):
                if wanted == "#":
                    yield from level.here.values()
                is_root = level is self._root
                below = [one for part, one in level.below.items() if not (is_root and part.startswith("$"))]
                ahead += [(one, at + (wanted == "+")) for one in below]
            elif wanted in level.below:
                ahead.append((level.below[wanted], at + 1))
