"""Announces a side of a pairing by datagrams, which take every route of the nodes' beacons."""

import asyncio
import enum
import struct
from collections.abc import Callable
from typing import Self

from covey.discovery.beacon.codec import PORT
from covey.discovery.beacon.routes import BeaconRoute, Mode, plan_listen_routes, plan_routes
from covey.discovery.beacon.sockets import BeaconSockets
from covey.discovery.beacon.udp import Datagram
from covey.discovery.interfaces import current_candidates, current_interfaces
from covey.discovery.sighting import Place
from covey.system.descriptors import closing_on_error
from covey.util.unexpected import keep_running, stop_task
from covey.util.values import Value

_MAGIC = b"PAIR"
"""Differs from the `CV` of other datagrams, whose sender nodes and the doctor take for a node."""
_LAYOUT = struct.Struct("!4sBBH")
"""The magic, the side, the code's number, and the TCP port."""
_INTERVAL = 0.5
"""Seconds between notices. A search of ten seconds then survives heavy loss on Wi-Fi."""


class Side(enum.IntEnum):
    """The part of a machine in a pairing."""

    INVITING = 1
    JOINING = 2


class Notice(Value):
    """Says where one side of a pairing accepts connections. Anybody can send one."""

    side: Side
    number: str
    """The public part of the code."""
    port: int
    addresses: tuple[str, ...] = ()
    """The sender's addresses, which only its receiver fills in."""


def encode(notice: Notice) -> bytes:
    """Return the datagram of a notice."""
    return _LAYOUT.pack(_MAGIC, notice.side, int(notice.number), notice.port)


def decode(data: bytes, source: str) -> Notice | None:
    """Return the notice in a datagram from this address; None for any other datagram."""
    if len(data) < _LAYOUT.size:
        return None
    magic, side, number, port = _LAYOUT.unpack_from(data)
    if magic != _MAGIC or side not in tuple(Side) or not port:
        return None
    return Notice(Side(side), str(number), port, (source,))


class NoticeBeacon:
    """Reports the notices that arrive while its context is open, and repeats one of its own.

    Args:
        pins: names or addresses of interfaces; empty for all suitable ones, and the bridges of this machine's guests.

    Attributes:
        notice: what to send; None to only listen.

    Raises:
        ResourceError: on entry, if the port of beacons cannot be shared.
    """

    def __init__(self, pins: tuple[str, ...], on_notice: Callable[[Notice], None]) -> None:
        self.notice: Notice | None = None
        self._pins = pins
        self._on_notice = on_notice
        self._sockets = BeaconSockets(PORT, self._receive, lambda: None)
        self._task: asyncio.Task[None]

    async def __aenter__(self) -> Self:
        with closing_on_error(self._sockets):
            self._sockets.use(self._routes())
        self._task = asyncio.create_task(
            keep_running("pairing notices", self._repeat), name="pairing notices"
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await stop_task(self._task)
        finally:
            self._sockets.close()

    def _routes(self) -> tuple[BeaconRoute, ...]:
        routes = plan_routes(current_interfaces(self._pins), list(Mode))
        if not self._pins:
            routes += plan_listen_routes(current_candidates(ipv6=True))
        return tuple(dict.fromkeys(routes))

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(_INTERVAL)
            routes = (
                self._routes()
            )  # A container may start, or a cable be plugged in, while an invitation waits.
            self._sockets.use(routes)
            for route in routes:
                if self.notice is not None and route.interface.has_carrier:
                    self._sockets.send(encode(self.notice), route)

    def _receive(self, datagram: Datagram, _: Place) -> None:
        if (notice := decode(datagram.data, datagram.scoped_source)) is not None:
            self._on_notice(notice)
