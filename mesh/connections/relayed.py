"""Chooses the path of each connection to a peer: direct, reversed, or relayed by a hub that both can reach.

Every connection to a peer is dialed here, and gets the same socket options whichever path wins. To *call* a peer is to
ask it, by datagram or through hubs, for a reverse or relayed connection.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Any, TypeAlias
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.relay.sockets import first_connected
from covey.discovery.relay.wire import Target
from covey.discovery.sighting import announces
from covey.endpoint import parse_tcp
from covey.transports.tcp import WATCHED_MAXRT, WATCHED_PATH, TcpTransport
from covey.transports.transport import ListeningSocket, StreamOptions, StreamTransport
from covey.unexpected import contained

from ..diagnosis import why_unreached
from ..headers import HEADER_HUB
from ..peers.path import Path, Relay
from ..peers.record import LinkState, PeerState
from .port_owner import has_other_owner

if TYPE_CHECKING:
    from covey.discovery.relay.client import Hub, RelayClient

    from ..peers.membership import Membership
    from .arrivals import Arrivals
    from .dial_back import DialBacks

_HEAD_START = 0.3
"""Seconds that a direct connection gets before the peer is called, too."""
_CALL_BACKOFF_AFTER, _MAX_CALL_BACKOFF = 0.5, 10.0
"""Seconds after which the calls to a node that has never answered slow down, and the longest pause between them."""
_BACKOFF_CHECK_INTERVAL = 0.5
"""Seconds between checks whether a node whose call is delayed has been heard."""
_MAX_HUBS = 4
"""Maximum number of peers that are used as hubs for one call."""
_REACHED_WITHIN = 1.2
"""Seconds within which a node is usually reached after it was announced."""
_RELAYED_WITHIN = 2.5
"""Likewise through hubs. Commands wait less by default, because hubs may list exited commands for a minute."""
_SILENT_HUB_GRACE = 2.0
"""Seconds for which a hub must stay evasive before the topics that it forwards move to another hub."""
_OWNER_TIMEOUT = 1.0
_SHORT_LIVED = 5.0
"""A direct connection that ended sooner may lead to another machine with the same private address."""

_Dial: TypeAlias = Callable[[], Coroutine[Any, Any, socket.socket]]
_Connection: TypeAlias = "tuple[socket.socket, Hub | None]"
"""A socket, and the hub that it leads to, if any."""


class RelayRoutes:
    """Dials a node's connections, and reports their routes to its membership.

    Args:
        client: returns the relay client; None if relaying is disabled, or no hub has been used yet.
        reconnect_topics: replaces the topics connection to a peer.
        dial_backs: requests reverse connections; None if they are disabled.

    Attributes:
        on_relayed: called with the member that relays a new connection.
    """

    def __init__(
        self,
        client: Callable[[], RelayClient | None],
        membership: Membership,
        arrivals: Arrivals,
        reconnect_topics: Callable[[UUID], None],
        dial_backs: DialBacks | None,
    ) -> None:
        self.on_relayed: Callable[[UUID], None] = lambda _hub: None
        self._client = client
        self._membership = membership
        self._table = membership.table
        self._arrivals = arrivals
        self._reconnect_topics = reconnect_topics
        self._dial_backs = dial_backs
        self._silent_hubs: dict[UUID, asyncio.TimerHandle] = {}

    def transport(self, uuid: UUID, target: Target, direct: StreamTransport) -> StreamTransport:
        """Return a transport that connects to a peer by `direct`, or by calling it."""
        return _PeerTransport(self, uuid, target, direct)

    # -- current paths

    def is_direct(self, uuid: UUID) -> bool:
        """Whether the mailbox connection to a peer is neither reversed nor relayed, or would be if it existed."""
        return (record := self._table.records.get(uuid)) is None or not record.path.is_indirect

    def is_remote(self, uuid: UUID) -> bool:
        """Whether a router or firewall may be in between, which can drop connections silently."""
        record = self._table.records.get(uuid)
        if record is None or record.endpoint.startswith("tipc://"):
            return False
        is_on_link = record.via == "beacon" or record.endpoint.startswith("tcp://127.")
        return not (is_on_link and self.is_direct(uuid))

    def unreached(self) -> dict[str, str]:
        """Return why nodes that were announced cannot be reached, by endpoint."""
        client, now = self._client(), asyncio.get_running_loop().time()
        has_hub = client is not None and bool(client.hubs)
        return {
            record.endpoint: why_unreached(record.endpoint, record.path.failure, has_hub=has_hub)
            for record in self._table.records.values()
            if record.state is PeerState.SIGHTED
            and (record.path.failure is not None or record.link is LinkState.UP)
            and now > record.met_at + (_RELAYED_WITHIN if has_hub else _REACHED_WITHIN)
        }

    def close(self) -> None:
        """Stop watching hubs."""
        for timer in self._silent_hubs.values():
            timer.cancel()

    def handle_evasive(self, uuid: UUID) -> None:
        """Schedule a failover for the topic connections that an evasive hub relays.

        The kernel of a stopped hub keeps its connections alive. PINGs reveal that on a mailbox connection, but a topics
        connection has none, because backpressure may pause it for any length of time.
        """
        if uuid not in self._silent_hubs and self._topics_through(uuid):
            loop = asyncio.get_running_loop()
            self._silent_hubs[uuid] = loop.call_later(_SILENT_HUB_GRACE, self._leave_hub, uuid)

    def _topics_through(self, hub_uuid: UUID) -> list[UUID]:
        return [
            record.uuid
            for record in self._table.ready()
            if (relay := record.path.relays.get(Target.TOPICS)) is not None and relay.uuid == hub_uuid
        ]

    def _leave_hub(self, hub_uuid: UUID) -> None:
        del self._silent_hubs[hub_uuid]
        client, record = self._client(), self._table.records.get(hub_uuid)
        if client is None or (record is not None and not record.is_evasive):
            return
        if not any(hub.sees and hub.uuid != hub_uuid for hub in client.hubs):
            self.handle_evasive(hub_uuid)  # Another hub may appear, or this one may resume.
            return
        with contained("a silent hub"):
            for uuid in self._topics_through(hub_uuid):
                self._reconnect_topics(uuid)

    # -- dialing

    async def dial(
        self, uuid: UUID, target: Target, direct: _Dial, *, distrust_direct: bool
    ) -> tuple[socket.socket, bool]:
        """Return a connection by the path that works first, and whether that is the direct one.

        Args:
            distrust_direct: give the head start to the call instead.
        """
        client, direct_failed = self._client(), asyncio.Event()
        record = self._table.records.get(uuid)
        path = Path(uuid) if record is None else record.path
        if distrust_direct or path.is_indirect or path.failure is not None:
            direct_failed.set()

        async def connect() -> tuple[socket.socket, tuple[bool, Hub | None]]:
            if distrust_direct and client is not None:
                await asyncio.sleep(_HEAD_START)
            try:
                return await direct(), (True, None)
            except OSError:
                direct_failed.set()
                raise

        async def call() -> tuple[socket.socket, tuple[bool, Hub | None]]:
            with suppress(TimeoutError):
                async with asyncio.timeout(_HEAD_START + path.rtt):
                    await direct_failed.wait()
            await self._wait_before_call(uuid)
            try:
                sock, hub = await self.call(uuid, target)
            except OSError:
                if direct_failed.is_set():
                    self._arrivals.resolve(uuid)
                raise
            # Only an answered call is progress: the kernel accepts direct connections even for a stopped program.
            self._arrivals.progressed(uuid)
            return sock, (False, hub)

        try:
            sock, (is_direct, hub) = await first_connected([connect(), call()])
        except OSError as error:
            path.set_failure(error)
            self._arrivals.resolve(uuid)
            raise
        relay = None if hub is None or hub.uuid == uuid else Relay(hub.uuid, hub.host)
        self._membership.connected(uuid, target, relay, is_direct=is_direct)
        if relay is not None and relay.uuid is not None:
            self.on_relayed(relay.uuid)
        return sock, is_direct

    async def check_owner(self, uuid: UUID, *, is_redial: bool) -> None:
        """Raise ConnectionRefusedError if a direct connection leads to another node, which would get its messages."""
        record = self._table.records.get(uuid)
        if record is None or not announces(uuid) or record.is_on_tipc:
            return
        is_heard_there = (
            record.interval is not None and record.path.hub is None and not record.path.is_indirect
        )
        if is_heard_there and not (record.is_evasive or is_redial):
            return
        if await has_other_owner(record.endpoint, uuid, _OWNER_TIMEOUT + 2 * record.path.rtt):
            raise ConnectionRefusedError("another node has its port")

    async def _wait_before_call(self, uuid: UUID) -> None:
        """Wait for the backoff, which ends early if the node is heard."""
        clock = asyncio.get_running_loop().time
        ends_at = clock() + self._call_backoff(uuid)
        while (left := ends_at - clock()) > 0 and self._call_backoff(uuid):  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(min(left, _BACKOFF_CHECK_INTERVAL))

    def _call_backoff(self, uuid: UUID) -> float:
        """Return the seconds to wait before calling a reported node that has never answered.

        A seed that has not seen a node exit lists it for a minute, and every newcomer calls it at every hub.
        A new report ends the backoff, because the node may be back after an outage.
        """
        record = self._table.records.get(uuid)
        if record is None or record.is_ready or record.hello_size or record.interval is not None:
            return 0.0
        age = asyncio.get_running_loop().time() - max(record.met_at, record.path.reported_at)
        return min(max(age - _CALL_BACKOFF_AFTER, 0.0), _MAX_CALL_BACKOFF) if record.path.failure else 0.0

    async def call(
        self,
        uuid: UUID,
        target: Target,
        timeout: float | None = None,
        notified: Callable[[], None] = lambda: None,
        *,
        ask_peers: bool = True,
    ) -> _Connection:
        """Ask a peer for a connection, through hubs and by datagram.

        Args:
            timeout: applies to the request by datagram.
            notified: as for `RelayClient.call`.
            ask_peers: also use some peers that are hubs, besides this node's own hubs.

        Raises:
            OSError: as `RelayClient.call`.
        """
        dial_backs, client = self._dial_backs, self._client()
        if dial_backs is None:
            raise ConnectionRefusedError("relaying is forbidden")

        async def by_datagram() -> _Connection:
            return await dial_backs.call(uuid, target, timeout), None

        if client is None:
            return await by_datagram()
        others = self._hubs_among_peers() if ask_peers else ()
        return await first_connected([client.call(uuid, target, others, notified), by_datagram()])

    async def is_at_hub(self, uuid: UUID, *, ask_peers: bool = True) -> bool:
        """Whether a node is registered at a hub, even if it does not answer now.

        Args:
            ask_peers: also ask some peers that are hubs, besides this node's own hubs.
        """
        if (client := self._client()) is None:
            return False
        try:
            sock, _ = await client.call(uuid, Target.MAILBOX, self._hubs_among_peers() if ask_peers else ())
        except OSError as error:
            return isinstance(error, ConnectionAbortedError)
        sock.close()
        return True

    def _hubs_among_peers(self) -> list[Hub]:
        from covey.discovery.relay.client import Hub  # Most short commands never need the relay's modules.

        hubs = (
            (record.uuid, parse_tcp(record.endpoint, for_bind=False).host, int(port))
            for record in self._table.ready()
            if (port := record.headers.get(HEADER_HUB, "")).isdecimal()
            and len(port) <= len("65535")
            and int(port) < 1 << 16
            and record.endpoint.startswith("tcp://")
            and "%" not in record.endpoint
            and Target.MAILBOX not in record.path.relays
        )
        return [
            Hub((socket.AF_INET6 if ":" in host else socket.AF_INET, (host, port)), uuid=uuid)
            for uuid, host, port in islice(hubs, _MAX_HUBS)
        ]


class _PeerTransport:
    """Dials one connection to a peer, and again after each loss. Implements `StreamTransport`."""

    def __init__(self, routes: RelayRoutes, uuid: UUID, target: Target, direct: StreamTransport) -> None:
        self._routes = routes
        self._uuid = uuid
        self._target = target
        self._direct = direct
        self._direct_since = -inf
        """When the last direct connection was made, loop time."""

    async def listen(self, endpoint: str, options: StreamOptions) -> list[ListeningSocket]:
        return await self._direct.listen(endpoint, options)

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        return self._direct.check(endpoint, for_bind=for_bind)

    def prepare(self, sock: socket.socket, options: StreamOptions) -> None:
        self._direct.prepare(sock, options)

    def peer_address(self, sock: socket.socket) -> str:
        return self._direct.peer_address(sock)

    async def dial(self, endpoint: str, options: StreamOptions) -> socket.socket:
        clock = asyncio.get_running_loop().time

        async def direct() -> socket.socket:
            sock = await self._direct.dial(endpoint, options)
            try:
                await self._routes.check_owner(self._uuid, is_redial=self._direct_since > -inf)
            except BaseException:
                sock.close()
                raise
            return sock

        sock, is_direct = await self._routes.dial(
            self._uuid, self._target, direct, distrust_direct=clock() < self._direct_since + _SHORT_LIVED
        )
        if is_direct:
            self._direct_since = clock()
        if sock.family in (socket.AF_INET, socket.AF_INET6):
            is_watched = not is_direct or self._routes.is_remote(self._uuid)
            try:
                TcpTransport().prepare(sock, _watched(options) if is_watched else options)
            except OSError:
                sock.close()
                raise
        return sock


def _watched(options: StreamOptions) -> StreamOptions:
    """Return options that find a dead path within seconds. A user timeout overrides keepalive, so it shrinks, too."""
    return replace(options, **WATCHED_PATH, tcp_maxrt=min(options.tcp_maxrt, WATCHED_MAXRT))
