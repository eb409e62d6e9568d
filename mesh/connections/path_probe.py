"""Probes a silent peer over the path that its connection takes.

The address of a peer behind NAT leads to a router or another machine, so its port cannot be probed. Such a peer is
called through a hub instead, and its kernel's acknowledgement of the hub's message takes the place of an open port.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.relay.sockets import abandon
from covey.discovery.relay.wire import Target

from ..peers.actions import Evidence
from ..peers.record import PeerRecord

if TYPE_CHECKING:
    from covey.discovery.relay.client import Hub, RelayClient

    from ..peers.table import PeerTable
    from .relayed import RelayRoutes

_CALL_INTERVAL = 0.3
"""Seconds between calls to a peer that is registered at a hub, but does not answer."""


class PathProbe:
    """Chooses between a port probe and a call.

    Args:
        client: returns the relay client; None if relaying is disabled, or no hub has been used yet.
    """

    def __init__(
        self, routes: RelayRoutes, client: Callable[[], RelayClient | None], table: PeerTable
    ) -> None:
        self._routes = routes
        self._client = client
        self._table = table

    async def probe(
        self,
        uuid: UUID,
        probe_port: Callable[[], Awaitable[Evidence]],
        timeout: float,
        interim: Callable[[Evidence], None],
    ) -> Evidence:
        """Probe a silent peer. Implements `ProbeRoute`."""
        if self._routes.is_direct(uuid):
            found = await probe_port()
            has_moved = found is Evidence.REFUSED and await self._has_moved(uuid)
            if has_moved and (record := self._table.records.get(uuid)) and self._table.detector.hubs:
                self._table.detector.hubs.try_detour(record)  # A firewall may have begun to reject this node.
            return Evidence.ACCEPTS if has_moved else found
        record = self._table.records.get(uuid)
        if record is None:
            return Evidence.SILENT
        client = self._client()
        hub = None if client is None else client.own_hub_of(uuid)
        if hub is not None and self._has_datagram_evidence(record):
            # A call would also time out if this process is starved of CPU.
            if not await hub.probe(uuid, timeout):
                return Evidence.SILENT
            interim(Evidence.ACCEPTS)
        return await self._probe_by_call(record, timeout, interim)

    async def _has_moved(self, uuid: UUID) -> bool:
        """Whether a peer whose port is closed is still registered at a hub.

        Every node probes a killed process. Its neighbours ask the hubs before they report it, so the others need not.
        """
        record = self._table.records.get(uuid)
        if record is not None and record.reporters and not (record.is_neighbour or record.is_connected):
            return False
        has_own_hub = (client := self._client()) is not None and bool(client.hubs)
        return await self._routes.is_at_hub(uuid, ask_peers=not has_own_hub)

    async def _probe_by_call(
        self, record: PeerRecord, timeout: float, interim: Callable[[Evidence], None]
    ) -> Evidence:
        """Call a peer. A call takes several round trips, so it continues while its timeouts count as failed probes."""
        clock = asyncio.get_running_loop().time
        accepted = partial(interim, Evidence.ACCEPTS)
        calling = asyncio.create_task(self._keep_calling(record, timeout, accepted), name="probe by call")
        try:
            while record.is_suspect:
                ends_at = clock() + timeout
                await asyncio.wait((calling,), timeout=timeout)
                if calling.done():
                    calling.result()
                    return Evidence.GREETS
                if self._counts_as_failed(record):
                    interim(Evidence.SILENT)
        except OSError:
            # A hub that does not know the peer proves nothing: either of them may be reconnecting.
            await asyncio.sleep(ends_at - clock())
        finally:
            abandon(calling)
        return Evidence.SILENT

    async def _keep_calling(
        self, record: PeerRecord, timeout: float, accepted: Callable[[], None]
    ) -> tuple[socket.socket, Hub | None]:
        """Call a peer again for as long as it is registered at a hub and does not answer."""
        # Any other peer was met through this node's own hubs, and a partition can make dozens of them suspect.
        ask_peers = record.is_connected or record in self._table.detector.ring.hub_clients
        while True:
            with suppress(ConnectionAbortedError):
                return await self._routes.call(
                    record.uuid, Target.MAILBOX, timeout, accepted, ask_peers=ask_peers
                )
            accepted()
            await asyncio.sleep(_CALL_INTERVAL)

    def _counts_as_failed(self, record: PeerRecord) -> bool:
        """Whether a call that no hub has confirmed counts as a failed probe."""
        client = self._client()
        is_confirmable = client is not None and client.hubs_confirm_notices
        return is_confirmable and not record.is_open and self._has_datagram_evidence(record)

    def _has_datagram_evidence(self, record: PeerRecord) -> bool:
        """Whether datagrams show that a peer is silent. TCP alone backs off too far under loss."""
        hub_clients = self._table.detector.ring.hub_clients
        # Behind NAT, only the mapping to a hub is sure to be alive.
        is_pinged_directly = record.path.hub is None and (
            record in hub_clients or not (record.path.is_indirect and record.is_off_link)
        )
        return (record.is_on_ring and is_pinged_directly) or bool(record.reporters)
