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
    from .links import Links

_MAX_LOOKUPS = 32
"""Maximum concurrent lookups at hubs; the other nodes wait for their next retry."""


class NodeMembershipHost(MembershipHost):
    """The `MembershipHost` of a running node; the base class documents the methods.

    Args:
        config: the node's options.
        directory: receives the addresses that announcements have verified.
        permitted: implements `permitted`.

    Attributes:
        links: the node's connections; set it before anything is reported.
    """

    links: Links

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
        self.links.driver.flush()

    def set_timer(self) -> None:
        self.links.driver.set_timer(self._loop.time())

    def admits(self, uuid: UUID, public_key: bytes | None) -> bool:
        trust, links = self._config.trust, self.links
        if trust is None:
            return True
        if public_key is None or (links.is_open and not links.core.may_claim(uuid, public_key)):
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
        if self.links.is_open or not sighting.is_departure:
            self.links.sighted(sighting)

    def connect(self, uuid: UUID) -> None:
        self.links.reach(uuid)

    def reroute(self, record: PeerRecord) -> None:
        if self.links.is_open:
            self.links.connections.reroute(record)

    def dial_back(self, endpoint: str, ticket: bytes, target: int) -> None:
        if self._config.relay:
            self.links.open().connections.dial_backs.answer(endpoint, ticket, target)

    def has_relays(self) -> bool:
        return self.links.relays is not None and bool(self.links.relays.hubs)

    def is_hub_of(self, uuid: UUID) -> bool:
        return self.links.relays is not None and self.links.relays.is_hub_of(uuid)

    def ask_hubs(self, uuid: UUID, on_found: Callable[[], None], *, ask_peers: bool) -> None:
        async def ask() -> None:
            with contained("a lost node"):
                if await self.links.open().routes.is_at_hub(uuid, ask_peers=ask_peers):
                    on_found()

        if uuid not in self._lookups and len(self._lookups) < _MAX_LOOKUPS:
            self._lookups[uuid] = task = asyncio.create_task(ask(), name="lookup at hubs")
            task.add_done_callback(lambda _: self._lookups.pop(uuid))

    def verified(self, sighting: Sighting) -> None:
        self._directory.sighted(sighting, self._loop.time())

    def advertised(self, record: PeerRecord, advertisement: Advertisement, *, partial: bool) -> None:
        if not partial:
            self.links.wifi.update(record, advertisement.headers)
        if not advertisement.is_silent:
            self.links.publishers.mark_publishing(record.uuid)

    def expect(self, uuid: UUID) -> None:
        self.links.arrivals.announced(uuid)

    def stop_expecting(self, uuid: UUID) -> None:
        self.links.arrivals.resolve(uuid)

    def suspected(self, uuid: UUID) -> None:
        if self.links.is_open:
            self.links.routes.handle_evasive(uuid)

    def moved(self, uuid: UUID, endpoint: str) -> None:
        links = self.links
        if links.is_open and (peer := links.peer(uuid)):
            links.core.moved(uuid, endpoint, self._loop.time())
            links.process_actions()
            links.publishers.connect(replace(peer, endpoint=endpoint))

    def relocated(self) -> None:
        links = self.links
        if links.is_open:
            links.core.relocated(self._loop.time())
            links.process_actions()
            links.topics.relocated()
