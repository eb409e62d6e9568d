"""Lets a read do without a silent member that has no values for it.

Each publisher announces digests of the first levels of the topics that it keeps, and of those that its keepers store. A
digest may match by chance, which only keeps the read waiting.
"""

import re
from binascii import crc32
from collections.abc import Iterable

from covey.util.values import Value

UNKNOWN = "?"
"""Replaces the header in the description of a member whose changes the describing node has not followed."""
_MAX_LEVELS = 16
"""Maximum number of digests of one kind, because the header must fit into a datagram. More become `_ANY`."""
_ANY = "*"
"""The digest that stands for every first level."""
_DIGEST = re.compile(r"\*|[0-9a-f]{4}")
_HEADER = re.compile(rf"((?:{_DIGEST.pattern})*)(?:/((?:{_DIGEST.pattern})*))?")


class Holdings(Value):
    """The digests of the first levels below which a node may have values. They never shrink."""

    kept: frozenset[str] = frozenset()
    stored: frozenset[str] = frozenset()

    @classmethod
    def decode(cls, text: str) -> Holdings | None:
        """Return the holdings in a header; None if it is invalid."""
        match = _HEADER.fullmatch(text)
        if match is None:
            return None
        kept, stored = (frozenset(_DIGEST.findall(part)) for part in match.groups(""))
        return cls(kept, stored)

    def encode(self) -> str:
        """Return the text of the header, which is empty for a node without values."""
        kept = "".join(sorted(self.kept))
        return f"{kept}/{''.join(sorted(self.stored))}" if self.stored else kept

    def with_kept(self, topic: str) -> Holdings:
        """Return these holdings with one more kept topic."""
        return Holdings(_with(self.kept, _level_of(topic)), self.stored)

    def with_stored(self, pattern: str) -> Holdings:
        """Return these holdings with one more pattern of a keeper."""
        return Holdings(self.kept, _with(self.stored, _level_of(pattern)))

    def may_have(self, pattern: str) -> bool:
        """Return whether a kept or stored value may match a pattern."""
        return bool(_matching(self.kept | self.stored, pattern))

    def may_store(self, pattern: str, answered: Iterable[str] = ()) -> bool:
        """Return whether a keeper may have matching values, below a level that no `answered` pattern begins with."""
        return bool(_matching(self.stored, pattern).difference(map(_level_of, answered)))


def _level_of(pattern: str) -> str:
    """Return the digest of the first level that all topics of a pattern have."""
    level = pattern.partition("/")[0]
    if not pattern or "*" in level:
        return _ANY
    return f"{crc32(level.encode()) & 0xFFFF:04x}"


def _with(levels: frozenset[str], level: str) -> frozenset[str]:
    if level in levels or _ANY in levels:
        return levels
    is_coarse = level == _ANY or len(levels) >= _MAX_LEVELS
    return frozenset((_ANY,)) if is_coarse else levels | {level}


def _matching(levels: frozenset[str], pattern: str) -> frozenset[str]:
    wanted = _level_of(pattern)
    return levels if wanted == _ANY else levels & {wanted, _ANY}
