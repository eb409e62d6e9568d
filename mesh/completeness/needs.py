"""What is known of a member that exists but is no peer, so that an operation can tell whether it needs that member."""

import enum
from collections.abc import Callable, Collection
from math import inf

from covey.discovery.announce.roll_call import Description
from covey.discovery.announce.wire import Advertisement

from ..headers import HEADER_HOLDINGS, HEADER_HOST, HEADER_MQTT, HEADER_PREFIXES
from .holdings import UNKNOWN, Holdings
from .prefixes import digests_of, may_match


class State(enum.Enum):
    """Why a member is no peer."""

    LISTED = enum.auto()
    """A census or a server lists it, but nobody has described it."""
    UNREACHED = enum.auto()
    """Another member hears it, but it has not answered this node."""
    BUSY = enum.auto()
    """Its stand-in answers for its blocked event loop, or another member lists it but hears nothing."""
    LOST = enum.auto()
    """It has fallen silent without a goodbye, and counts as dead."""


class AbsentMember:
    """A member that exists, but is no peer. Times are those of the event loop.

    Attributes:
        advertisement: what it has last announced, without the application's headers.
        is_certain: whether it is known to be busy. Otherwise another member has only not heard it lately.
        is_evasive: whether it is certain, or another member has found it evasive without describing it.
        is_ruled_out: whether this publisher has given it up, because it is evasive and wants none of the topics.
        is_reported: whether a warning has named it.
        may_run: whether a lost member may only be cut off. Otherwise it has probably been killed.
        was_busy: whether a lost member was stopped or busy before it died, so that operations have waited for it.
        location: the address and the link of a former peer.
        patience: the seconds of silence after which it counts as dead.
        found_at, heard_at: when it was first reported in its state, and when it last showed a sign of life.
        overdue_at: when the time ran out in which it should have entered.
        expires_at: when its state ends, unless it is reported again.
        round: the round of the search in which it was last reported.
    """

    is_ruled_out = False
    is_reported = False
    may_run = False
    was_busy = False
    location = ("", "")
    patience = 0.0
    overdue_at = -inf
    round = 0

    def __init__(self, description: Description, state: State, now: float, lifetime: float) -> None:
        self.uuid = description.uuid
        self.state = state
        self.description = description
        self.advertisement = description.advertisement
        self.name = self.advertisement.name
        self.is_certain = description.is_certain
        self.is_evasive = description.is_certain
        self.found_at = now
        self.heard_at = now - description.silence
        self.expires_at = now + lifetime

    @property
    def is_busy(self) -> bool:
        """Whether the member is alive, and is expected to enter once it runs again."""
        return self.state is State.BUSY

    @property
    def is_lost(self) -> bool:
        """Whether the member counts as dead."""
        return self.state is State.LOST

    @property
    def is_agent(self) -> bool:
        """Whether the member represents its machine in the catalog."""
        return HEADER_HOST in self.advertisement.headers

    @property
    def reason(self) -> str:
        """A phrase that explains why this member is missing from a result."""
        if self.is_lost:
            return f"{self.name!r} has died or is cut off"
        if self.is_busy and self.is_certain:
            return f"{self.name!r} is busy or suspended, and has not answered"
        return f"{self.name!r} has not answered"

    def may_offer(self, service: str) -> bool:
        """Return whether the member may offer a service."""
        return self.description.is_partial or service in self.advertisement.services

    def may_have_tags(self, tags: Collection[str]) -> bool:
        """Return whether the member may be in all of these groups."""
        return self.description.is_partial or {*tags} <= {*self.advertisement.groups}

    def may_offer_prefix(self, prefix: str) -> bool:
        """Return whether the member may offer a service whose name has a prefix."""
        services = self.advertisement.services
        return self.description.is_partial or any(name.startswith(prefix) for name in services)

    def may_subscribe(self, topics: Collection[str] | None) -> bool:
        """Return whether the member may want one of these topics. None stands for any topic."""
        if self.advertisement.has_no_subscriptions:
            return False
        digests = digests_of(self.advertisement.headers.get(HEADER_PREFIXES, ""))
        return topics is None or (bool(topics) and may_match(digests, topics))

    def may_hold(self, pattern: str) -> bool:
        """Return whether the member may have a value that matches a pattern."""
        return not self.advertisement.is_silent and may_hold(self.advertisement, pattern)

    def may_store(self, pattern: str, answered: Collection[str]) -> bool:
        """Return whether the member may be a keeper for a pattern, whose topics the `answered` patterns lack."""
        advertisement = self.advertisement
        if advertisement.headers.get(HEADER_HOLDINGS) == UNKNOWN:
            # A connected member beyond the link announces no changes, but a keeper both publishes and subscribes.
            return not (answered or advertisement.is_silent or advertisement.has_no_subscriptions)
        holdings = _holdings_in(advertisement)
        return holdings is not None and holdings.may_store(pattern, answered)


Need = Callable[[AbsentMember], bool]
"""Returns whether an operation needs a member."""


def anybody(member: AbsentMember) -> bool:
    """The `Need` of an operation on all members that are alive."""
    return not member.is_lost


def responsive(member: AbsentMember) -> bool:
    """The `Need` of an operation that does without the members that have stopped answering."""
    return not (member.is_evasive or member.is_lost)


def nobody(_member: AbsentMember) -> bool:
    """The `Need` of an operation that only has to know who is absent."""
    return False


def may_hold(advertisement: Advertisement, pattern: str) -> bool:
    """Return whether a publisher may have a value that matches a pattern. A broker's clients can retain anything."""
    holdings = _holdings_in(advertisement)
    return holdings is None or HEADER_MQTT in advertisement.headers or holdings.may_have(pattern)


def _holdings_in(advertisement: Advertisement) -> Holdings | None:
    header = advertisement.headers.get(HEADER_HOLDINGS)
    return None if header is None else Holdings.decode(digests_of(header))
