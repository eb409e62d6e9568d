"""Gives a node's topics access to its network and identity."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.relay.wire import Target

from .connections.manager import Connections
from .peer import Peer
from .topics.host import NodeCounters, ServiceCounters, TopicHost
from .wifi import wifi_addresses

if TYPE_CHECKING:
    from covey.messaging.events import SocketEvent
    from covey.security.mechanism import Security
    from covey.transports.transport import StreamTransport


class NodeTopicHost(TopicHost):
    """The `TopicHost` of a running node; the base class documents the methods."""

    def __init__(
        self,
        connections: Connections,
        *,
        entered_at: Callable[[], float],
        wait_for_discovery: Callable[[], Awaitable[None]],
        service_counters: Callable[[], list[ServiceCounters]],
        on_tampering: Callable[[str, str], None],
    ) -> None:
        super().__init__(connections.config.uuid)
        self._connections = connections
        self._loopback = f"tcp://127.0.0.1:{connections.ports.port}"
        self._entered_at = entered_at
        self._wait_for_discovery = wait_for_discovery
        self._service_counters = service_counters
        self._on_tampering = on_tampering
        """Called with the source and a description of forged traffic."""
        self.multicast = connections.config.multicast
        self.is_protected = connections.config.trust is not None

    # ruff: noqa: D102

    def as_peer(self) -> Peer:
        config = self._connections.config
        groups = frozenset(self._connections.groups)
        return Peer(self.uuid, config.name, self._loopback, config.headers, groups, "self", time.time())

    def entered_at(self) -> float:
        return self._entered_at()

    async def wait_for_discovery(self) -> None:
        await self._wait_for_discovery()

    def subscribing_peers(self) -> Collection[UUID]:
        peers = self._connections.table.subscribers(asyncio.get_running_loop().time())
        # Nodes that are not reached yet may subscribe, too.
        return [*peers, *self._connections.arrivals.expected()]

    def round_trip(self, uuid: UUID) -> float:
        return self._connections.table.round_trip(uuid)

    def may_subscribe(self, uuid: UUID) -> bool:
        record = self._connections.table.records.get(uuid)
        return record is not None and record.is_ready and not record.has_no_subscriptions

    def announce_publishing(self) -> None:
        self._connections.announce(is_silent=False)

    def announce_subscribing(self, *, subscribes: bool) -> None:
        self._connections.announce_subscribing(subscribes=subscribes)

    def watch_silent_peers(self, *, enabled: bool) -> None:
        self._connections.publishers.watch_all(enabled=enabled)

    def client_security(self, public_key: bytes | None) -> Security | None:
        return self._connections.config.client_security(public_key)

    def local_address(self, endpoint: str) -> str:
        return self._connections.core.outbound.own.source_address(endpoint)

    def transport_to(self, peer: UUID, direct: StreamTransport) -> StreamTransport:
        return self._connections.dialer.transport(peer, Target.TOPICS, direct)

    def on_connection_event(self, event: SocketEvent) -> None:
        if (on_event := self._connections.outgoing.on_event) is not None:
            on_event(event)

    def peer_name(self, uuid: bytes) -> str:
        record = self._connections.table.records.get(UUID(bytes=uuid)) if len(uuid) == 16 else None
        return uuid.hex() if record is None else record.name

    def wifi_members(self) -> Iterable[tuple[str, str]]:
        return wifi_addresses(self._connections.table.peers.values())

    def on_forged_datagram(self, source: str) -> None:
        self._on_tampering(source, "a forged datagram in a multicast topic")

    def node_counters(self) -> NodeCounters:
        sent = self._connections.outgoing.sent()
        return NodeCounters(socket.gethostname(), sent=sent, services=self._service_counters())
