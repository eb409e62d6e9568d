"""Sends test beacons, which this host or a doctor on another host receives, and listens for beacons.

Test beacons are goodbyes for an unused uuid, so that no node tries to connect because of them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Self
from uuid import UUID, uuid4

from covey.discovery.beacon.codec import PORT, Beacon, BeaconCodec, encode
from covey.discovery.beacon.routes import Mode, Route, plan_routes
from covey.discovery.beacon.sockets import BeaconSockets
from covey.discovery.beacon.udp import Datagram
from covey.discovery.sighting import Place
from covey.discovery.strangers import Register, open_beacon
from covey.system.interface import Interface

from .facts import LanFacts

_MAX_AWAITED = 1024
_RETRY = 0.3
"""Seconds until beacons that the kernel refused are sent again."""
_PAUSE = 0.05
"""Seconds between beacons of a series."""
_BEACONS_AGAIN = 50
"""Number of pauses within which a node at the default interval must have sent another beacon."""


class BeaconListener:
    """Listens for beacons, and sends test beacons.

    Args:
        codec: codec of our protected mesh, to recognize members; None in an open mesh.

    Raises:
        ResourceError: on entering, if the port cannot be shared.
    """

    def __init__(self, interfaces: Sequence[Interface], codec: BeaconCodec | None = None) -> None:
        self.interfaces = tuple(interfaces)
        self.routes = plan_routes(interfaces, list(Mode))
        self.heard: Counter[UUID] = Counter()
        """Number of received beacons with each awaited uuid."""
        self._register = Register(codec)
        self._awaited: set[UUID] = set()
        self._sockets = BeaconSockets(PORT, self._handle_datagram, lambda: None)

    async def __aenter__(self) -> Self:
        self._sockets.use(self.routes)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._sockets.close()

    def await_uuid(self, uuid: UUID) -> None:
        """Start counting beacons with this UUID. At most 1024 UUIDs are tracked."""
        if len(self._awaited) < _MAX_AWAITED:
            self._awaited.add(uuid)

    async def hears_again(self, address: str) -> bool:
        """Return whether a node at this address still sends; takes at most two intervals."""
        before = self._register.heard[address]
        for _ in range(_BEACONS_AGAIN):
            if self._register.heard[address] > before:
                return True
            await asyncio.sleep(_PAUSE)
        return False

    async def send(self, uuids: Mapping[Mode, UUID], count: int) -> dict[Mode, int]:
        """Send a series in each available mode; return how many rounds the kernel accepted."""
        ways = {mode: [route for route in self.routes if route.mode is mode] for mode in uuids}
        taken = {mode: 0 for mode in uuids if ways[mode]}
        for _ in range(count):
            for mode in taken:
                beacon = encode(Beacon(uuids[mode], 0))
                taken[mode] += sum(self._sockets.send(beacon, route) for route in ways[mode]) > 0
            await asyncio.sleep(_PAUSE)
        return taken

    async def listen(self, seconds: float, series: int = 3) -> LanFacts:
        """Send a series on each route, listen, and return the results."""
        uuids = {route: uuid4() for route in self.routes}
        for uuid in uuids.values():
            self.await_uuid(uuid)
        taken: Counter[Route] = Counter()
        deadline = asyncio.get_running_loop().time() + seconds
        for _ in range(series):
            for route, uuid in uuids.items():
                taken[route] += self._sockets.send(encode(Beacon(uuid, 0)), route)
            await asyncio.sleep(_PAUSE)
        while (left := deadline - asyncio.get_running_loop().time()) > 0:
            await asyncio.sleep(min(left, _RETRY))
            refused = [route for route in uuids if not taken[route]] if left > _RETRY else ()
            for route in refused:  # a new IPv6 address is not usable for a second or two
                taken[route] += self._sockets.send(encode(Beacon(uuids[route], 0)), route)
        names = {route: (route.interface.name, route.mode.value) for route in self.routes}
        refusals = self._sockets.refusals
        return LanFacts(
            sent={names[route]: taken[route] for route in self.routes if taken[route]},
            refused={
                names[route]: refusals.get((route.interface.name, route.mode), "refused")
                for route in self.routes
                if not taken[route]
            },
            echoed={names[route]: self.heard[uuid] for route, uuid in uuids.items()},
            strangers=self._register.nodes,
            places=frozenset(self._register.places),
            modes=dict(self._register.modes),
            listened=seconds,
        )

    def _handle_datagram(self, datagram: Datagram, place: Place) -> None:
        found = open_beacon(datagram.data)
        if found is not None and found.uuid in self._awaited:
            self.heard[found.uuid] += 1
        else:
            self._register.take(datagram, place)
