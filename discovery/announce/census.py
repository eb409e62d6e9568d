"""Established members tell a new node which others it should find, so that it need not wait for a timeout.

A new node sets `WANTS_CENSUS` in its advertisements. A member appends a `Census` to its replies: the number of its
peers, and a fingerprint of each. A number alone would not do, because a node that has just started could take the
place of one that answers late.
"""

from binascii import crc32
from collections.abc import Collection, Sequence
from itertools import islice
from math import inf
from uuid import UUID

from covey.util.bounded import MAX_NODES, BoundedTable
from covey.util.values import Value

from ..sighting import Place
from .wire import USES_SEVERAL_LINKS, WANTS_CENSUS, WANTS_SUBSCRIBERS, Census, Notice

_LARGE_MESH = 16
"""From this many members on, their list is reused. A shorter one is cheap to build, and then always current."""
_REUSE_TIME = 0.1
"""Seconds for which a large mesh's list of members, or the lack of one, is reused. Otherwise its start would have
cubic cost."""


class _Reply(Value):
    census: Census
    is_relayed: bool


class CensusRequest(Value):
    """A new node that asks which members it should find."""

    asker: UUID
    place: Place
    uses_several_links: bool
    wants_only_subscribers: bool


class CensusListener:
    """The node around a `CensusExchange`. This base class answers no request."""

    def census_for(self, request: CensusRequest) -> Sequence[UUID] | None:
        """Return the nodes that a new one should find; None if this node cannot tell."""
        return None

    def census_arrived(self) -> None:
        """Handle a member's list of the nodes that this one should find, if it may end the wait for them."""


class CensusExchange:
    """The requests for a census that a node has received, and the replies to its own. Times are monotonic.

    Attributes:
        wanted_until: until when this node asks for a census.
        uses_several_links: whether this node looks for others on more than one interface.
        wants_only_subscribers: whether this node no longer needs the members that subscribe to no topic.
        has_arrived: whether any census has arrived, even if it has been released since.
        answered_at: when a member last sent its first census. Only those that were running before this node send one.
        links: the interfaces on which a neighbour has sent a census.
    """

    def __init__(self, listener: CensusListener) -> None:
        self._listener = listener
        self.wanted_until = -inf
        self.uses_several_links = False
        self.wants_only_subscribers = False
        self.has_arrived = False
        self.answered_at = -inf
        self.links: set[str] = set()
        self._requests: BoundedTable[int, int] = BoundedTable(MAX_NODES)  # `UUID.int` hashes faster.
        self._received: BoundedTable[UUID, _Reply] = BoundedTable(MAX_NODES)
        self._listed: set[int] = set()
        self._unnamed_size = 0
        """The size of the mesh by the largest first census that could not name all members."""
        self._departed: set[int] = set()
        self._members: dict[int, int] = {}
        self._audience: object = None
        self._reuse_until = -inf
        self._declines_until = -inf

    def request_flags(self, now: float) -> int:
        """Return the flags to add to this node's advertisements."""
        if now >= self.wanted_until:
            return 0
        flags = WANTS_CENSUS
        if self.uses_several_links:
            flags |= USES_SEVERAL_LINKS
        if self.wants_only_subscribers:
            flags |= WANTS_SUBSCRIBERS
        return flags

    def handle_request(self, notice: Notice) -> None:
        """Record whether the sender of an advertisement wants a census."""
        if notice.flags & WANTS_CENSUS:
            self._requests[notice.uuid.int] = notice.flags
        elif self._requests:
            self.drop_request(notice.uuid)

    def drop_request(self, uuid: UUID) -> None:
        """Send a node no census until it asks again."""
        self._requests.pop(uuid.int, None)

    def census_for(self, uuid: UUID, place: Place, limit: int, now: float) -> Census | None:
        """Return the census to send to a node, with at most `limit` fingerprints; None to send none."""
        flags = self._requests.get(uuid.int, 0)
        if not flags or limit < 0:
            return None
        several = bool(flags & USES_SEVERAL_LINKS)
        only_subscribers = bool(flags & WANTS_SUBSCRIBERS)
        host = place.host if several else ""
        audience = place.interface, place.relay, host, only_subscribers
        if audience != self._audience or now >= self._reuse_until:
            if now < self._declines_until:
                return None
            members = self._listener.census_for(CensusRequest(uuid, place, several, only_subscribers))
            if members is None:
                if len(self._requests) >= _LARGE_MESH:
                    self._declines_until = now + _REUSE_TIME
                return None
            self._audience = audience
            cached = self._members.get
            self._members = {member.int: cached(member.int) or fingerprint(member) for member in members}
            is_large = len(members) >= _LARGE_MESH
            self._reuse_until = now + _REUSE_TIME if is_large else now
        newest = (mark for member, mark in reversed(self._members.items()) if member != uuid.int)
        count = len(self._members) - (uuid.int in self._members)
        return Census(count, tuple(islice(newest, limit))[::-1])

    def handle_census(self, notice: Notice, link: str, now: float, *, is_relayed: bool = False) -> None:
        """Store the census in a verified member's notice, if any. `link` is empty if it is not a neighbour."""
        sender = notice.uuid
        census = notice.census
        if census is None or now >= self.wanted_until:
            return
        previous = self._received.get(sender)
        names_all = census.count == len(census.fingerprints)
        # A census through a hub omits its sender's neighbours, which does not mean that they have left.
        if previous is not None and previous.is_relayed == is_relayed and names_all:
            self._departed |= set(previous.census.fingerprints).difference(census.fingerprints)
        self._received[sender] = _Reply(census, is_relayed)
        self._listed.update(census.fingerprints, (fingerprint(sender),))
        is_on_new_link = bool(link) and link not in self.links
        # The first census of a further member only adds nodes to wait for.
        may_end_wait = previous is not None or is_on_new_link or not self.has_arrived
        self.has_arrived = True
        if previous is None:
            self.answered_at = now
            if not names_all:
                self._unnamed_size = max(self._unnamed_size, 1 + census.count)
        if is_on_new_link:
            self.links.add(link)
        if may_end_wait:
            self._listener.census_arrived()

    def expects(self, uuid: UUID, peers: int) -> bool:
        """Return whether a node that has brought the peers to this number may be one of the reported members."""
        return fingerprint(uuid) in self._listed or peers <= self._unnamed_size

    def entered(self, uuid: UUID) -> None:
        """Stop counting a new peer as departed, or it would make up for two members of a census."""
        self._departed.discard(fingerprint(uuid))

    def forget(self, uuid: UUID) -> None:
        """Stop expecting a node that has left."""
        self.drop_request(uuid)
        self._members.pop(uuid.int, None)
        if fingerprint(uuid) in self._listed:
            self._departed.add(fingerprint(uuid))

    def close(self) -> None:
        """Stop asking, and release the replies."""
        self.wanted_until = -inf
        self._received.clear()
        self._listed.clear()
        self._unnamed_size = 0
        self._departed.clear()

    @property
    def senders(self) -> Collection[UUID]:
        """The members that have sent a census, the one that did so longest ago first."""
        return self._received.keys()

    def missing(self, peers: Collection[UUID]) -> set[int]:
        """Return the fingerprints of the listed members that are not among these peers."""
        return self._listed - self._departed - set(map(fingerprint, peers))

    def count_missing(self, peers: Collection[UUID]) -> int:
        """Return how many of the reported members are not among these peers."""
        if not self._received:
            return 0
        return max(len(self.missing(peers)), self.shortfall(len(peers)))

    def shortfall(self, peers: int) -> int:
        """Return by how much the largest census exceeds this number of peers. It may not name all its members."""
        size = max((1 + reply.census.count for reply in self._received.values()), default=0)
        return size - len(self._departed) - peers


def fingerprint(uuid: UUID) -> int:
    """Return the 16 bits that stand for a node in a census."""
    return crc32(uuid.bytes) & 0xFFFF
