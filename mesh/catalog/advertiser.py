"""Announces an offered port by mDNS, with `covey.advertise`."""

import asyncio
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from covey.errors import CoveyError, OptionError
from covey.util.logs import get_logger
from covey.util.unexpected import keep_running, run_until_one_ends
from covey.util.values import Value

from ..names import MAX_LABEL, dns_label

_log = get_logger(__name__)
_RETRY_DELAY = 5.0
"""Seconds until the next attempt if mDNS cannot start, for instance because its interface is down."""


class Listing(Value):
    """What mDNS announces about a port."""

    name: str
    service_type: str
    port: int
    interfaces: tuple[str, ...]
    properties: Mapping[str, bytes]


def checked_service_type(service_type: str | None) -> str:
    """Return the `advertise` of an offer; empty for none. Raises OptionError unless it is a DNS-SD service type."""
    if service_type is None or service_type == "":
        return ""
    from covey.discovery.mdns import service

    try:
        return service.short_type(service.full_type(str(service_type)))
    except OptionError as error:
        raise OptionError("advertise", error.reason) from None


def instance_name(name: str, machine: str, port: int | None = None) -> str:
    """Return a name such as `web on cellar` or `web on cellar (8080)`, shortened to fit into a DNS label."""
    suffix = "" if port is None else f" ({port})"
    room = MAX_LABEL - len(" on ") - len(suffix)
    machine = dns_label(machine)[: max(room - len(name), room // 2)]
    return f"{name[: room - len(machine)]} on {machine}{suffix}"


def txt_properties(tags: Iterable[str]) -> dict[str, bytes]:
    """Return tags as TXT properties. The tags of an offer total under 255 bytes, so each property fits."""
    values: dict[str, list[str]] = {}
    for tag in tags:
        key, _, value = tag.partition("=")
        if key:  # Clients ignore a property without a key (RFC 6763, section 6.4).
            values.setdefault(key, []).append(value)
    # Clients also ignore the repetitions of a key, so its values are joined.
    return {key: ",".join(filter(None, found)).encode() for key, found in values.items()}


class Advertiser:
    """Keeps one listing announced. It works in the background, because probing a name takes seconds."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._task: asyncio.Task[None] | None = None
        self._wanted: Listing | None = None
        self._changed = asyncio.Event()
        self._problem = ""

    def update(self, listing: Listing | None) -> None:
        """Announce a listing in place of the current one; None sends a goodbye."""
        if listing == self._wanted:
            return
        self._wanted = listing
        self._changed.set()
        self._changed = asyncio.Event()
        if self._task is None or self._task.done():
            self._task = self._tasks.create_task(keep_running("an advertised port", self._run), name="mDNS")

    async def wait_stopped(self) -> None:
        """Wait until the goodbye has been sent, after `update(None)`."""
        if self._task is not None:
            await asyncio.wait([self._task])

    def warn(self, name: str, problem: str) -> None:
        """Log why a port is not announced, unless the same reason was logged last."""
        if problem != self._problem:
            self._problem = problem
            _log.warning("cannot advertise %s: %s", name, problem)

    async def _run(self) -> None:
        while (listing := self._wanted) is not None:
            await run_until_one_ends(self._advertise(listing), self._wait_replaced(listing))

    async def _wait_replaced(self, listing: Listing) -> None:
        """Wait until the listing is withdrawn, or changes in a way that needs a goodbye; properties need none."""
        while self._wanted is not None and replace(self._wanted, properties=listing.properties) == listing:
            await self._changed.wait()

    async def _advertise(self, listing: Listing) -> None:
        from covey.discovery.mdns import advertise

        announced = listing.properties
        try:
            async with advertise(
                listing.name,
                listing.service_type,
                listing.port,
                properties=announced,
                interfaces=listing.interfaces,
            ) as advertisement:
                self._problem = ""
                while True:
                    if self._wanted is None or self._wanted.properties == announced:
                        await self._changed.wait()
                        continue
                    announced = self._wanted.properties
                    await advertisement._zone.announce_properties(announced)
        except CoveyError as error:
            self.warn(listing.name, str(error))
            await asyncio.sleep(_RETRY_DELAY)
