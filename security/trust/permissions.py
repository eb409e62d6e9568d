"""The permissions in a member's certificate (`docs/internals/wire/certificate.md`)."""

import enum
from functools import lru_cache
from typing import Final, Self

from covey.errors import ProtocolError
from covey.util.values import Value

from .patterns import EVERYTHING, MAX_PATTERNS, NOTHING, Patterns
from .signing import Reader, text8

RECEIVE_ONLY: Final = "hear:"
"""Prefix of a group pattern that lets the member join the groups but not shout to them."""
_WHISPER = "whisper:"
"""Prefix of whisper patterns. The format has no field for them, so they follow the group patterns."""
_ALL_GROUPS = "**"
"""Stands for all groups when whisper patterns follow."""
_ALL = 0xFF
"""Takes the place of a count and means that everything is permitted."""


class Action(enum.Enum):
    """The actions that need a permission."""

    PUBLISH = "publish"
    """Publish on a topic."""
    SUBSCRIBE = "subscribe"
    """Subscribe to topics."""
    GROUP = "group"
    """Join a group, and shout to it."""
    OFFER = "service"
    """Offer a service."""
    CALL = "call"
    """Call a service."""
    WHISPER = "whisper"
    """Whisper to a member."""


_FIELDS = {
    Action.PUBLISH: "publish",
    Action.SUBSCRIBE: "subscribe",
    Action.GROUP: "groups",
    Action.OFFER: "offer",
    Action.CALL: "call",
    Action.WHISPER: "whisper",
}
_OF_SERVICES = Action.CALL, Action.OFFER
_MAX_CACHED_NAME = 255


@lru_cache(1024)  # Both ends check every call, and matching takes a step for each character.
def _allows_service(given: tuple[str, ...], name: str | bytes) -> bool:
    return Patterns(given).allows(name)


class Permissions(Value):
    """One list of patterns for each kind of action; by default, everything is permitted."""

    publish: Patterns = EVERYTHING
    """Topics."""
    subscribe: Patterns = EVERYTHING
    """Topics. A subscription to a prefix is allowed if some topics under it are, and receives only those."""
    groups: Patterns = EVERYTHING
    """Groups to join and to shout to; with `RECEIVE_ONLY` before the pattern, only to join."""
    offer: Patterns = EVERYTHING
    """Services to offer."""
    call: Patterns = EVERYTHING
    """Services to call."""
    whisper: Patterns = EVERYTHING
    """Members to whisper to, by the names in their certificates."""

    def of(self, action: Action) -> Patterns:
        """Return the patterns for one kind of action."""
        patterns: Patterns = getattr(self, _FIELDS[action])
        return patterns

    def allow(self, action: Action, subject: str | bytes) -> bool:
        """Whether the action is permitted on a topic, group or service; for subscriptions, a prefix."""
        if action in _OF_SERVICES and len(subject) <= _MAX_CACHED_NAME:
            given = (self.call if action is _OF_SERVICES[0] else self.offer).given
            return given is None or _allows_service(given, subject)
        patterns = self.of(action)
        if action is Action.SUBSCRIBE:
            return patterns.overlaps(subject)
        if patterns.allows(subject):
            return True
        return action is Action.GROUP and self._receive_only_groups().allows(subject)

    def may_shout_to(self, group: str | bytes) -> bool:
        """Whether the member may shout to a group, not only join it."""
        return self.groups.allows(group)

    def _receive_only_groups(self) -> Patterns:
        prefixed = [pattern for pattern in self.groups.given or () if pattern.startswith(RECEIVE_ONLY)]
        return Patterns(tuple(pattern.removeprefix(RECEIVE_ONLY) for pattern in prefixed))

    def includes(self, other: Permissions) -> bool:
        """Whether these permissions have all patterns of `other`; patterns are compared literally."""
        for action in Action:
            mine = self.of(action).given
            theirs = other.of(action).given
            if mine is None:
                continue  # Everything is permitted.
            if theirs is None or not set(theirs) <= set(mine):
                return False
        return True

    def encode(self) -> bytes:
        """Return five counted lists of strings; a count of 255 means all. Raises OptionError if one is too long."""
        groups = self.groups
        if self.whisper.given is not None:
            given = (_ALL_GROUPS,) if groups.given is None else groups.given
            whisper = self.whisper.given or ("",)  # A bare prefix forbids all whispers.
            prefixed = tuple(_WHISPER + pattern for pattern in whisper)
            groups = Patterns((*given, *prefixed))
        return b"".join(map(_encode, (self.publish, self.subscribe, groups, self.offer, self.call)))

    @classmethod
    def read(cls, reader: Reader) -> Self:
        """Read the permissions from `reader`. Raises ProtocolError if they are malformed."""
        publish = _read(reader)
        subscribe = _read(reader)
        groups = _read(reader)
        offer = _read(reader)
        call = _read(reader)
        given = list(groups.given or ())
        whisper = list[str]()
        while given and given[-1].startswith(_WHISPER):
            whisper.insert(0, given.pop().removeprefix(_WHISPER))
        if not whisper:
            return cls(publish, subscribe, groups, offer, call)
        groups = EVERYTHING if given == [_ALL_GROUPS] else Patterns(tuple(given))
        recipients = NOTHING if whisper == [""] else Patterns(tuple(whisper))
        return cls(publish, subscribe, groups, offer, call, recipients)


def _encode(patterns: Patterns) -> bytes:
    if patterns.given is None:
        return bytes((_ALL,))
    return bytes((len(patterns.given),)) + b"".join(text8("pattern", pattern) for pattern in patterns.given)


def _read(reader: Reader) -> Patterns:
    count = reader.number(1)
    if count == _ALL:
        return EVERYTHING
    if count > MAX_PATTERNS:
        raise ProtocolError(f"too many patterns in one list: {count}")
    return Patterns(tuple(reader.text() for _ in range(count)))


UNRESTRICTED: Final = Permissions()
"""Everything is permitted."""
