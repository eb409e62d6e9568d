"""Established members tell a new node which others it should find, so that it need not wait for a timeout.

A new node sets `WANTS_CENSUS` in its advertisements. A member appends a `Census` to its replies: the number of its
peers, and a fingerprint of each. A number alone would not do, because a node that has just started could take the
place of one that answers late.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Callable, Collection, Sequence
from math import inf
from uuid import UUID

from covey.bounded import BoundedTable

from ..sighting import Place
from .wire import USES_SEVERAL_LINKS, WANTS_CENSUS, Census, Notice

_MAX_NODES = 1024
"""Maximum number of nodes whose request or census is remembered."""


class CensusExchange:
    """The requests for a census that a node has received, and the replies to its own. Times are monotonic.

    Attributes:
        wanted_until: until when this node asks for a census.
        uses_several_links: whether this node looks for others on more than one interface.
        members: returns the peers that a node at a place should find, given whether it uses several links; None
            while this node is too new to know.
        on_census: called after a census has arrived.
        links: the interfaces on which a neighbour has sent a census.
    """

    def __init__(self) -> None:
        self.wanted_until = -inf
        self.uses_several_links = False
        self.members: Callable[[Place, bool], Sequence[UUID] | None] = lambda _place, _several: None
        self.on_census: Callable[[], None] = lambda: None
        self.links: set[str] = set()
        self._requests: BoundedTable[UUID, int] = BoundedTable(_MAX_NODES)
        self._received: BoundedTable[UUID, Census] = BoundedTable(_MAX_NODES)
        self._listed: set[int] = set()
        self._departed: set[int] = set()

    def request_flags(self, now: float) -> int:
        """Return the flags to add to this node's advertisements."""
        return WANTS_CENSUS | USES_SEVERAL_LINKS * self.uses_several_links if now < self.wanted_until else 0

    def handle_request(self, notice: Notice) -> None:
        """Record whether the sender of an advertisement wants a census."""
        if notice.flags & WANTS_CENSUS:
            self._requests[notice.uuid] = notice.flags
        elif self._requests:
            self.drop_request(notice.uuid)

    def drop_request(self, uuid: UUID) -> None:
        """Send a node no census until it asks again."""
        self._requests.pop(uuid, None)

    def census_for(self, uuid: UUID, place: Place, limit: int) -> Census | None:
        """Return the census to send to a node, with at most `limit` fingerprints; None to send none."""
        flags = self._requests.get(uuid, 0)
        members = self.members(place, bool(flags & USES_SEVERAL_LINKS)) if flags and limit >= 0 else None
        if members is None:
            return None
        others = [member for member in members if member.int != uuid.int]
        return Census(len(others), tuple(map(fingerprint, others[max(0, len(others) - limit) :])))

    def handle_census(self, notice: Notice, link: str, now: float) -> None:
        """Store the census in a verified member's notice, if any. `link` is empty if it is not a neighbour."""
        sender, census = notice.uuid, notice.census
        if census is None or now >= self.wanted_until:
            return
        if (previous := self._received.get(sender)) is not None and census.count == len(census.fingerprints):
            self._departed |= set(previous.fingerprints).difference(census.fingerprints)
        self._received[sender] = census
        self._listed.update(census.fingerprints, (fingerprint(sender),))
        if link:
            self.links.add(link)
        self.on_census()

    def forget(self, uuid: UUID) -> None:
        """Stop expecting a node that has left."""
        self.drop_request(uuid)
        if fingerprint(uuid) in self._listed:
            self._departed.add(fingerprint(uuid))

    def close(self) -> None:
        """Stop asking, and release the replies."""
        self.wanted_until = -inf
        self._received.clear()
        self._listed.clear()
        self._departed.clear()

    @property
    def senders(self) -> Collection[UUID]:
        """The members that have sent a census, the one that did so longest ago first."""
        return self._received.keys()

    def count_missing(self, peers: Collection[UUID]) -> int:
        """Return how many of the reported members are not among these peers."""
        if not self._received:
            return 0
        unlisted = self._listed - self._departed - set(map(fingerprint, peers))
        size = 1 + max(census.count for census in self._received.values())
        return max(len(unlisted), size - len(self._departed) - len(peers))


def fingerprint(uuid: UUID) -> int:
    """Return the 16 bits that stand for a node in a census."""
    return crc32(uuid.bytes) & 0xFFFF
