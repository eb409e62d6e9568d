"""The addresses at which TCP listeners serve named interfaces, and the one way in which they follow them.

Such a listener never uses the wildcard address, not even while its interfaces have no address.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from covey.errors import ResourceError
from covey.system.interface_lookup import zone_number
from covey.system.interface_record import Flag, Interface
from covey.system.interface_watch import InterfaceWatch
from covey.util.logs import get_logger

from .interfaces import current_candidates, is_pinned

LOOPBACK = "127.0.0.1"
_RETRY_DELAY = 2.0
"""Seconds before a failure is retried. No change of the interfaces reports that a port or descriptor is free."""
_MAX_LOST = 4
"""Lost addresses whose sockets stay open. Most come back, but IPv6 privacy addresses are replaced every day."""

Stop = Callable[[], Awaitable[None]]
"""Closes the sockets at one address."""

_log = get_logger(__name__)


def node_addresses(pins: Sequence[str]) -> list[str]:
    """Return the addresses that discovery uses on named interfaces, and all of those that have no IPv4."""
    used = _used(pins)
    with_ipv4 = {row.index for row in used if row.family == 4}
    return _bindable([*used, *(row for row in _named(pins) if row.index not in with_ipv4)])


def all_addresses(pins: Sequence[str]) -> list[str]:
    """Return all addresses of named interfaces, because the clients of a server may know any of them."""
    return _bindable([*_used(pins), *_named(pins)])


def _used(pins: Sequence[str]) -> list[Interface]:
    return [candidate.interface for candidate in current_candidates(pins) if candidate.is_used]


def _named(pins: Sequence[str]) -> list[Interface]:
    rows = (candidate.interface for candidate in current_candidates(pins))
    return [row for row in rows if row.address and row.has(Flag.UP) and is_pinned(row, pins)]


def _unnamed_addresses(pins: Sequence[str]) -> set[str]:
    rows = (candidate.interface for candidate in current_candidates(pins))
    return {row.scoped for row in rows if not is_pinned(row, pins)}


def _bindable(rows: Iterable[Interface]) -> list[str]:
    """Return each usable address once: IPv4 first, and link-local IPv6 last."""
    ordered = sorted(rows, key=lambda row: (row.family, row.is_link_local))
    return list(dict.fromkeys(row.scoped for row in ordered if not row.is_tentative))


class AddressFollower:
    """Makes a listener serve each new address, and close the sockets of old ones.

    A lost address is closed once an interface that is not named has it, or once several others were lost after it.

    Args:
        pins: the named interfaces.
        find: returns their current addresses.
        listen: starts listening at an address and returns how to stop, or raises ResourceError.
        served: the addresses that have sockets already, each with how to stop. The loopback's stay open.
    """

    def __init__(
        self,
        pins: Sequence[str],
        find: Callable[[Sequence[str]], Sequence[str]],
        listen: Callable[[str], Awaitable[Stop]],
        served: Mapping[str, Stop],
    ) -> None:
        self._pins = pins
        self._find = find
        self._listen = listen
        self._failed: set[str] = set()
        self._opened: dict[str, dict[int, Stop]] = {}
        """The sockets of each host and zone, in the order in which the hosts were last present."""
        for address, stop in served.items():
            host, zone = _identity(address)
            self._opened.setdefault(host, {})[zone] = stop

    async def run(self) -> None:
        """Follow the interfaces until cancelled."""
        changed = asyncio.Event()
        changed.set()
        async with InterfaceWatch(changed.set) as watch:
            while await changed.wait():
                changed.clear()
                try:
                    is_complete = await self.serve(self._find(self._pins))
                except OSError, MemoryError:  # The process is out of file descriptors or memory.
                    is_complete = False
                if not is_complete:
                    watch.repeat(_RETRY_DELAY)

    async def serve(self, addresses: Sequence[str]) -> bool:
        """Listen at those of the current addresses that are new; return whether all are served."""
        await self._close_lost(addresses)
        failed = set()
        for address in addresses:
            host, zone = _identity(address)
            if zone in self._opened.get(host, ()):
                continue
            try:
                stop = await self._listen(address)
            except ResourceError as error:
                if address not in self._failed:
                    _log.warning("cannot listen on %s yet: %s", address, error)
                failed.add(address)
            else:
                self._opened.setdefault(host, {})[zone] = stop
        self._failed = failed
        return not failed

    async def _close_lost(self, addresses: Sequence[str]) -> None:
        present = {address.partition("%")[0] for address in addresses} | {LOOPBACK}
        for host in present & self._opened.keys():
            self._opened[host] = self._opened.pop(host)
        lost = [host for host in self._opened if host not in present]
        if not lost:
            return
        moved = _unnamed_addresses(self._pins).intersection(lost)
        for host in moved.union(lost[:-_MAX_LOST]):
            for stop in self._opened.pop(host).values():
                await stop()


def _identity(address: str) -> tuple[str, int]:
    """Return what a socket is bound to. That of a link-local address is useless once its interface is recreated."""
    host, _, zone = address.partition("%")
    if zone:
        with suppress(OSError):  # The interface has just been removed.
            return host, zone_number(zone)
    return host, 0
