"""The backends that discover nodes through gossip hubs and seeds, and peer exchange over them."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Sequence
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.gossip.source import GossipNetwork, GossipSource
from covey.discovery.gossip.wire import OpenTuples, SealedTuples
from covey.discovery.medium import Announcement, DiscoverySource, SightingSink
from covey.discovery.seeds import SEED_PORT, seed_endpoint
from covey.errors import CoveyError, EndpointError

from ..headers import HEADER_HUB
from ..medium import DiscoveryContext, Medium
from ..peer import Peer

_log = logging.getLogger(__name__)
_TAG_SIZE = 8
"""Number of random bytes that replace the UUID in sealed tuples."""
_REGISTRATION_GRACE = 1.0
"""Seconds that a peer has to register with a hub itself, before this node does so for it."""
_MAX_PEER_HUBS = 2
"""Number of peers used as hubs at a time; two, because one may leave."""


def gossip(context: DiscoveryContext, bind: str, connect: Sequence[str]) -> Medium:
    """Return the gossip backend, as in czmq and Zyre: a hub, a client of hubs, or both."""
    return _medium(context, GossipNetwork(tuple(connect), bind), "gossip")


def seeds(context: DiscoveryContext, hubs: Sequence[str]) -> Medium:
    """Return the seed backend. The node becomes a seed itself if the port is free."""
    return _medium(context, GossipNetwork(tuple(hubs), f"tcp://*:{SEED_PORT}", must_bind=False), "seed")


def single_seed(context: DiscoveryContext, address: str) -> Medium:
    """Return a backend for a single seed or hub. Raises EndpointError if `address` is invalid."""
    return _medium(context, GossipNetwork((seed_endpoint(address),)), "manual")


def _medium(context: DiscoveryContext, network: GossipNetwork, via: str) -> Medium:
    network = replace(network, interfaces=tuple(context.interfaces))

    def make(announcement: Announcement, sink: SightingSink) -> DiscoverySource:
        sealing = context.sealing
        codec = SealedTuples(sealing.beacons(), os.urandom(_TAG_SIZE).hex()) if sealing else OpenTuples()
        return GossipSource(announcement, sink, network, codec=codec, via=via, relays=context.relays())

    return make


class PeerExchange:
    """Publishes the peers of this node through gossip, and asks peers that are hubs for other nodes.

    A single node with a seed thus joins two LANs. Peers that register with a hub themselves are not
    published, because every tuple is sent to all nodes.
    """

    def __init__(
        self, context: DiscoveryContext, announcement: Announcement, sighted: SightingSink, *, asks_hubs: bool
    ) -> None:
        self._context = context
        self._announcement = replace(announcement, announcer=None)
        self._sighted = sighted
        self._asks_hubs = asks_hubs
        self._sources: list[GossipSource] = []
        self._peers: set[UUID] = set()
        self._share_timers: dict[UUID, asyncio.TimerHandle] = {}
        self._on_link_hubs: dict[UUID, str] = {}
        """Hubs on the same link; if there are any, others are asked only once they relay for this node."""
        self._off_link_hubs: dict[UUID, str] = {}
        self._queries: dict[UUID, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def use(self, source: GossipSource) -> None:
        """Publish peers through a source from now on, and let it report the other nodes again."""
        self._sources.append(source)
        source.reporter.is_missing = lambda uuid: uuid not in self._peers

    def entered(self, peer: Peer) -> None:
        """Publish a peer unless it soon registers itself; ask it for others if it is a hub."""
        self._peers.add(peer.uuid)
        for source in self._sources:
            source.release(peer.uuid)
        if self._asks_hubs and HEADER_HUB in peer.headers:
            hubs = self._on_link_hubs if peer.via == "beacon" else self._off_link_hubs
            hubs[peer.uuid] = f"{peer.endpoint.rpartition(':')[0]}:{peer.headers[HEADER_HUB]}"
            self._query_hubs()
        if self._sources and _is_routable(peer.endpoint):
            self._cancel_share(peer.uuid)
            self._share_timers[peer.uuid] = asyncio.get_running_loop().call_later(
                _REGISTRATION_GRACE, self._share, peer
            )

    def exited(self, uuid: UUID, *, said_goodbye: bool = False) -> None:
        """Stop publishing a peer and passing on its tuple, and ask another hub in its place."""
        self._peers.discard(uuid)
        self._cancel_share(uuid)
        for source in self._sources:
            source.unshare(uuid)
            source.withhold(uuid)
            if said_goodbye:
                source.reporter.handle_goodbye(uuid)
        self._on_link_hubs.pop(uuid, None)
        self._off_link_hubs.pop(uuid, None)
        if (task := self._queries.pop(uuid, None)) is not None:
            task.cancel()
            self._query_hubs()

    def relayed_by(self, hub: UUID) -> None:
        """Register with a remote hub that relays for this node, because its members may not reach the local ones."""
        if hub in self._off_link_hubs and len(self._queries.keys() & self._off_link_hubs) < _MAX_PEER_HUBS:
            self._start_query(hub, self._off_link_hubs[hub])

    async def close(self) -> None:
        """Stop publishing peers and querying hubs."""
        for handle in self._share_timers.values():
            handle.cancel()
        self._share_timers.clear()
        self._sources.clear()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _cancel_share(self, uuid: UUID) -> None:
        if (handle := self._share_timers.pop(uuid, None)) is not None:
            handle.cancel()

    def _share(self, peer: Peer) -> None:
        del self._share_timers[peer.uuid]
        for source in self._sources:
            try:
                if not source.reporter.has_seen(peer.uuid):
                    source.share(peer.uuid, peer.endpoint, peer.public_key)
            except EndpointError as error:
                _log.debug("%s is not published: %s", peer.name, error)

    def _query_hubs(self) -> None:
        for uuid, address in (self._on_link_hubs or self._off_link_hubs).items():
            if len(self._queries) >= _MAX_PEER_HUBS:
                break
            self._start_query(uuid, address)

    def _start_query(self, uuid: UUID, address: str) -> None:
        if uuid not in self._queries:
            work = self._query(address, is_on_link=uuid in self._on_link_hubs)
            task = asyncio.create_task(work, name=f"hub of a member at {address}")
            self._queries[uuid] = task
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _query(self, address: str, *, is_on_link: bool) -> None:
        """Query a hub until cancelled. An on-link hub finds its neighbours itself, so we publish none to it."""
        try:
            async with single_seed(self._context, address)(self._announcement, self._sighted) as source:
                if is_on_link or not isinstance(source, GossipSource):
                    await asyncio.Event().wait()
                    return
                self.use(source)
                try:
                    await asyncio.Event().wait()
                finally:
                    self._sources = [other for other in self._sources if other is not source]
        except CoveyError as error:
            _log.info("cannot query the hub at %s: %s", address, error)


def _is_routable(endpoint: str) -> bool:
    """Whether an endpoint is valid on every machine: not TIPC, link-local or loopback."""
    return endpoint.startswith("tcp://") and "%" not in endpoint and not endpoint.startswith("tcp://127.")
