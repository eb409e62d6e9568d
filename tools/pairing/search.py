"""Lets the two sides of a pairing find each other in every way that nodes do without a server.

Each side can announce itself, by mDNS and on the routes of beacons, and connects to the other when it hears of it. A
pairing therefore needs only one of those ways, and a firewall on only one of the machines does not prevent it.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Self

from covey.discovery.mdns.browse import Browser, browse
from covey.discovery.mdns.service import Service, ServiceEventKind
from covey.discovery.mdns.zone import Zone
from covey.errors import ResourceError
from covey.util import timers
from covey.util.bounded import BoundedTable
from covey.util.unexpected import ContainedTasks

from .notices import Notice, NoticeBeacon, Side

SERVICE_TYPES = {Side.INVITING: "_covey-join._tcp", Side.JOINING: "_covey-dial._tcp"}
"""The mDNS service of each side. The name of an instance begins with the code's number."""
DIAL_BACK = b"CVD\x01"
"""The first bytes of a connection that the inviting machine opens. A node may dial a former peer at the same port."""
_CONNECT_TIMEOUT = 2.0
"""Connect timeout in seconds for each of the other machine's addresses."""
_MAX_DIALS = 8
"""Maximum number of connections that are being opened or used at a time, because anybody can announce itself."""
_MAX_HEARD = 256
_MDNS_INTERVAL = 1.0
"""Seconds between the joining machine's mDNS announcements. An invitation that has waited long rarely queries."""
_RANDOM_NAME_BYTES = 6

OnConnected = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Search:
    """Connects to the machines that announce the other side of a pairing, while its context is open.

    Args:
        side: the side of this machine.
        pins: names or addresses of interfaces; empty for all suitable ones.
        on_connected: called with each connection, which it must close.

    Attributes:
        number: the number of the code; empty to only listen.
        has_mdns: whether mDNS works on this machine.
        unreached: the latest announcement whose sender did not accept a connection.

    Raises:
        InterfaceError: on entry, if an interface is unknown or unusable.
        ResourceError: on entry, if neither the port of mDNS nor that of beacons can be shared.
    """

    def __init__(
        self, side: Side, pins: tuple[str, ...], on_connected: OnConnected, number: str = ""
    ) -> None:
        self.number = number
        self.has_mdns = False
        self.unreached: Notice | None = None
        self._side = side
        self._other_side = Side.JOINING if side is Side.INVITING else Side.INVITING
        self._pins = pins
        self._on_connected = on_connected
        self._beacon = NoticeBeacon(pins, self._heard)
        self._rivals: BoundedTable[str, Notice] = BoundedTable(_MAX_HEARD)
        """The notices of other machines on the same side, by their number."""
        self._dialing: set[Notice] = set()
        self._tasks = ContainedTasks()
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._tasks)
            with suppress(ResourceError):
                browser = browse(SERVICE_TYPES[self._other_side], interfaces=self._pins)
                await stack.enter_async_context(browser)
                self._tasks.create_task(self._read(browser), name="pairing by mDNS")
                self.has_mdns = True
            try:
                await stack.enter_async_context(self._beacon)
            except ResourceError:
                if not self.has_mdns:
                    raise
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def is_taken(self, number: str) -> bool:
        """Whether another machine's notices have this number. mDNS would not tell where only beacons pass."""
        return number in self._rivals

    def send_notices(self, port: int) -> None:
        """Announce this machine's TCP port on the routes of beacons."""
        self._beacon.notice = Notice(self._side, self.number, port)

    async def ask_to_dial_back(self, port: int) -> None:
        """Ask the inviting machine to connect to this TCP port, until cancelled."""
        self.send_notices(port)
        if self.has_mdns:
            name = f"{self.number} {os.urandom(_RANDOM_NAME_BYTES).hex()}"
            async with Zone(self._pins) as zone:
                await zone.register(Service(name, SERVICE_TYPES[self._side], port), is_unique=True)
                while True:
                    await asyncio.sleep(_MDNS_INTERVAL)
                    await zone.announce_properties({})
        await asyncio.Event().wait()

    async def _read(self, browser: Browser) -> None:
        async for event in browser:
            service = event.service
            if event.kind is not ServiceEventKind.LOST and service.addresses:
                number = service.name.partition(" ")[0]
                self._heard(Notice(self._other_side, number, service.port, service.addresses))

    def _heard(self, notice: Notice) -> None:
        if notice.side is self._side:
            self._rivals[notice.number] = notice
            return
        is_new = notice not in self._dialing
        if notice.number == self.number and is_new and len(self._dialing) < _MAX_DIALS:
            self._dialing.add(notice)
            self._tasks.create_task(self._dial(notice), name="pairing connection")

    async def _dial(self, notice: Notice) -> None:
        try:
            for address in notice.addresses:
                try:
                    async with timers.timeout(_CONNECT_TIMEOUT):
                        reader, writer = await asyncio.open_connection(address, notice.port)
                except OSError:
                    self.unreached = notice
                else:
                    await self._on_connected(reader, writer)
                    return
        finally:
            self._dialing.discard(notice)
