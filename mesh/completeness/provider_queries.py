"""Lets `call_all` report the providers that other members list, but that have never answered this node.

A census names members only by their fingerprints, and a suspended one cannot say what it offers. So the node asks
members that have heard it before whether the call would have gone to it.
"""

import asyncio
import enum
from binascii import crc32
from collections.abc import Collection, Iterable, Sequence
from itertools import count
from struct import Struct, iter_unpack
from typing import NamedTuple
from uuid import UUID

from covey.discovery.announce.census import fingerprint
from covey.discovery.announce.wire import KIND_PROVIDER_ANSWER, KIND_PROVIDER_QUERY, Notice
from covey.endpoint import without_port
from covey.errors import ProtocolError
from covey.system.interface_lookup import is_local_address
from covey.util import timeouts
from covey.util.timers import wait_event

from ..connections.manager import Connections
from ..headers import HEADER_HOST
from ..peer import Peer

_QUERY = Struct("!IHI")
"""The layout of a query: its number, the fingerprint of the member, and the digest of the service. The digests of the
tags follow."""
_DIGEST = Struct("!I")
_ANSWER = Struct("!IB16s")
"""The layout of an answer: the number of the query, a `Standing`, and the UUID of the member. The member's name
follows."""
_MAX_TAGS = 64
"""Maximum number of tags in a query. Leaving out further ones can only make a member be reported needlessly."""
_ANSWER_TIMEOUT = timeouts.Timeout(0.25, 2)
_ATTEMPTS = 3
"""How often a query is sent. Datagrams may be lost, and an informant may be stopped."""


class Standing(enum.IntEnum):
    """What an informant knows of a member. If informants differ, the highest counts."""

    UNLISTED = 0
    LISTED = 1
    """The member is a peer of the informant, but the call would not go to it."""
    RECIPIENT = 2


class Listing(NamedTuple):
    """The answer of an informant about a member."""

    standing: Standing
    uuid: UUID = UUID(int=0)
    name: str = ""


class _Inquiry:
    """The answers about one member, by informant."""

    def __init__(self, informants: Collection[UUID]) -> None:
        self.informants = informants
        self.answers: dict[UUID, Listing] = {}
        self.is_decided = asyncio.Event()

    def add(self, informant: UUID, listing: Listing) -> None:
        if informant not in self.informants:
            return
        self.answers[informant] = listing
        if listing.standing is not Standing.UNLISTED or len(self.answers) == len(self.informants):
            self.is_decided.set()


class ProviderQueries:
    """Asks members whether a call to all providers would go to another member, and answers such queries."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._announcer = connections.announcer
        self._trust = connections.config.trust
        self._numbers = count()
        self._inquiries: dict[int, _Inquiry] = {}

    def handle_notice(self, notice: Notice, now: float) -> None:
        """Handle a query or an answer. Raises ProtocolError if it is malformed."""
        if notice.kind == KIND_PROVIDER_QUERY:
            self._handle_query(notice, now)
        else:
            self._handle_answer(notice, now)

    async def ask(
        self, informants: Collection[UUID], member: int, service: str, tags: Sequence[str]
    ) -> Listing | None:
        """Return what some peers know of the member with a fingerprint; None if none of them answers."""
        number = next(self._numbers)
        query = _QUERY.pack(number, member, _digest(service))
        query += b"".join(_DIGEST.pack(_digest(tag)) for tag in tags[:_MAX_TAGS])
        round_trip = max(map(self._connections.table.round_trip, informants), default=0.0)
        inquiry = _Inquiry(informants)
        self._inquiries[number] = inquiry
        try:
            for _ in range(_ATTEMPTS):
                for informant in informants:
                    self._announcer.send(informant, KIND_PROVIDER_QUERY, query, self._connections.clock())
                self._announcer.transmit()
                await wait_event(inquiry.is_decided, _ANSWER_TIMEOUT.at(round_trip))
                if inquiry.is_decided.is_set():
                    break
        finally:
            del self._inquiries[number]
        return max(inquiry.answers.values(), default=None)

    def _handle_answer(self, notice: Notice, _now: float) -> None:
        if len(notice.content) < _ANSWER.size:
            raise ProtocolError("a provider answer is cut off")
        number, standing, member = _ANSWER.unpack_from(notice.content)
        if standing > Standing.RECIPIENT:
            raise ProtocolError(f"a provider answer with the standing {standing}")
        name = notice.content[_ANSWER.size :].decode(errors="replace")
        if (inquiry := self._inquiries.get(number)) is not None:
            inquiry.add(notice.uuid, Listing(Standing(standing), UUID(bytes=member), name))

    def _handle_query(self, notice: Notice, now: float) -> None:
        tags = notice.content[_QUERY.size :]
        if len(notice.content) < _QUERY.size or len(tags) % _DIGEST.size:
            raise ProtocolError("a provider query is cut off")
        number, member, service = _QUERY.unpack_from(notice.content)
        wanted = {digest for (digest,) in iter_unpack(_DIGEST.format, tags)}
        peers = self._connections.membership.peers()
        named = (peer for peer in peers if fingerprint(peer.uuid) == member)
        listings = (self._listing(peer, peers, service, wanted) for peer in named)
        standing, uuid, name = max(listings, default=Listing(Standing.UNLISTED))
        answer = _ANSWER.pack(number, standing, uuid.bytes) + name.encode()
        self._announcer.send(notice.uuid, KIND_PROVIDER_ANSWER, answer, now)

    def _listing(self, peer: Peer, peers: Iterable[Peer], service: int, tags: set[int]) -> Listing:
        trust = self._trust
        if trust is not None and trust.members_digest:
            # With pinned keys, the peer may distrust the asker, so reveal only whether the peer is silent.
            return Listing(Standing.LISTED if peer.liveness == "alive" else Standing.RECIPIENT, peer.uuid)
        if not self._is_recipient(peer, peers, service, tags):
            return Listing(Standing.LISTED, peer.uuid)
        certified_name = "" if trust is None else trust.name_of(peer.public_key or b"")
        return Listing(Standing.RECIPIENT, peer.uuid, certified_name or peer.name)

    def _is_recipient(self, peer: Peer, peers: Iterable[Peer], service: int, tags: set[int]) -> bool:
        """Whether `call_all` calls a peer. The tags of an agent also apply to the providers on its machine."""
        is_provider = service in map(_digest, peer.services)
        if not tags:
            return is_provider
        inherited = self._tags_of_agents(_host(peer), peers) if is_provider else []
        return any(tags.issubset(map(_digest, peer.groups.union(groups))) for groups in ((), *inherited))

    def _tags_of_agents(self, host: str, peers: Iterable[Peer]) -> list[Collection[str]]:
        """Return the tags of each agent on a machine. This node may be one of them."""
        tags: list[Collection[str]] = [
            one.groups for one in peers if HEADER_HOST in one.headers and _host(one) == host
        ]
        if HEADER_HOST in self._connections.config.headers and is_local_address(host):
            tags.append(self._connections.groups)
        return tags


def _host(peer: Peer) -> str:
    return without_port(peer.endpoint.removeprefix("tcp://"))


def _digest(text: str) -> int:
    return crc32(text.encode())
