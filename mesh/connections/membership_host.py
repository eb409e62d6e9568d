"""Does the I/O that a node's `Membership` decides on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.wire import Advertisement
from covey.discovery.sighting import Place, Sighting
from covey.unexpected import contained

from ..config import NodeConfig
from ..peers.host import MembershipHost
from .addresses import is_local_address
from .reach import Check, ReachChecks

if TYPE_CHECKING:
    from ..peers.directory import PeerDirectory
    from ..peers.record import PeerRecord
    from .manager import Connections

_MAX_LOOKUPS = 32
"""Maximum concurrent lookups at hubs; the other nodes wait for their next retry."""


class NodeMembershipHost(MembershipHost):
    """The `MembershipHost` of a running node; the base class documents the methods.

    Args:
        config: the node's options.
        directory: receives the addresses that announcements have verified.
        permitted: implements `permitted`.

    Attributes:
        connections: the node's connections; set it before anything is reported.
    """

    connections: Connections

    def __init__(
        self,
        config: NodeConfig,
        directory: PeerDirectory,
        permitted: Callable[[Advertisement, Sighting], Advertisement],
    ) -> None:
        self.is_protected = config.trust is not None
        self._config = config
        self._directory = directory
        self._permitted = permitted
        self._loop = asyncio.get_running_loop()
        self._checks = ReachChecks()
        self._lookups: dict[UUID, asyncio.Task[None]] = {}

    def close(self) -> None:
        """Stop all checks and lookups."""
        self._checks.close()
        for task in self._lookups.values():
            task.cancel()

    # ruff: noqa: D102

    def flush(self) -> None:
        self.connections.driver.flush()

    def set_timer(self) -> None:
        self.connections.driver.set_timer(self._loop.time())

    def admits(self, uuid: UUID, public_key: bytes | None) -> bool:
        trust, connections = self._config.trust, self.connections
        if trust is None:
            return True
        if public_key is None or (connections.is_open and not connections.core.may_claim(uuid, public_key)):
            return False
        return trust.sighted(uuid, public_key)

    def permitted(self, advertisement: Advertisement, where: Sighting) -> Advertisement:
        return self._permitted(advertisement, where)

    def is_local(self, host: str) -> bool:
        return is_local_address(host)

    def check_port(
        self, place: Place, timeout: float, owner: UUID | None, report: Callable[[OSError | None], None]
    ) -> None:
        self._checks.start(Check(place, timeout, owner, report))

    def greet(self, sighting: Sighting) -> None:
        if self.connections.is_open or not sighting.is_departure:
            self.connections.sighted(sighting)

    def connect(self, uuid: UUID) -> None:
        self.connections.reach(uuid)

    def reroute(self, record: PeerRecord) -> None:
        if self.connections.is_open:
            self.connections.zre_io.reroute(record)

    def dial_back(self, endpoint: str, ticket: bytes, target: int) -> None:
        if self._config.relay:
            self.connections.open().zre_io.dial_backs.answer(endpoint, ticket, target)

    def has_relays(self) -> bool:
        return self.connections.relays is not None and bool(self.connections.relays.hubs)

    def is_hub_of(self, uuid: UUID) -> bool:
        return self.connections.relays is not None and self.connections.relays.is_hub_of(uuid)

    def ask_hubs(self, uuid: UUID, on_found: Callable[[], None], *, ask_peers: bool) -> None:
        async def ask() -> None:
            with contained("a lost node"):
                if await self.connections.open().routes.is_at_hub(uuid, ask_peers=ask_peers):
                    on_found()

        if uuid not in self._lookups and len(self._lookups) < _MAX_LOOKUPS:
            self._lookups[uuid] = task = asyncio.create_task(ask(), name="lookup at hubs")
            task.add_done_callback(lambda _: self._lookups.pop(uuid))

    def verified(self, sighting: Sighting) -> None:
        self._directory.sighted(sighting, self._loop.time())

    def advertised(self, record: PeerRecord, advertisement: Advertisement, *, partial: bool) -> None:
        if not partial:
            self.connections.wifi.update(record, advertisement.headers)
        if not advertisement.is_silent:
            self.connections.publishers.mark_publishing(record.uuid)

    def expect(self, uuid: UUID) -> None:
        self.connections.arrivals.announced(uuid)

    def stop_expecting(self, uuid: UUID) -> None:
        self.connections.arrivals.resolve(uuid)

    def suspected(self, uuid: UUID) -> None:
        if self.connections.is_open:
            self.connections.routes.handle_evasive(uuid)

    def moved(self, uuid: UUID, endpoint: str) -> None:
        connections = self.connections
        if connections.is_open and (peer := connections.table.peer(uuid)):
            connections.core.moved(uuid, endpoint, self._loop.time())
            connections.process_actions()
            connections.publishers.connect(replace(peer, endpoint=endpoint))

    def relocated(self) -> None:
        connections = self.connections
        if connections.is_open:
            connections.core.relocated(self._loop.time())
            connections.process_actions()
            connections.topics.relocated()
