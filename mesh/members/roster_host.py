"""Gives the list of members access to its node."""

import asyncio
from uuid import UUID

from covey.discovery.beacon.service import BeaconService

from ..connections.manager import Connections
from ..media.manager import Sources
from .shutdown import Shutdown


class NodeRosterHost:
    """Implements `RosterHost`, which documents these methods."""

    # ruff: noqa: D102

    def __init__(self, connections: Connections, sources: Sources, shutdown: Shutdown) -> None:
        self._connections = connections
        self._sources = sources
        self._shutdown = shutdown

    @property
    def port(self) -> int:
        return self._connections.ports.port

    @property
    def beacons(self) -> BeaconService | None:
        return self._sources.beacons

    @property
    def is_leaving(self) -> bool:
        return self._shutdown.has_begun

    def set_header(self, header: str, text: str) -> None:
        self._connections.set_hello_header(header, text)

    def whisper(self, uuid: UUID, frames: list[bytes]) -> bool:
        return uuid in self._connections.admitted and self._connections.send(uuid, frames, at_once=True)

    def expect_peers(self, ended: asyncio.Future[None]) -> None:
        self._connections.arrivals.expect_seeds([ended])

    def restart_settling(self) -> None:
        self._connections.restart_settling()
