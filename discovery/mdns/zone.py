"""Announces services by mDNS on the interfaces of this machine, with the zeroconf package."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, NamedTuple, Self

from msgspec.structs import replace

from covey.errors import InterfaceError, OptionError, ResourceError
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_record import Flag, Interface
from covey.system.interface_watch import InterfaceWatch
from covey.system.loops import check_loop_to_close, running_loop
from covey.system.threads import run_with_subprocess, to_thread
from covey.util.forked import import_between_forks
from covey.util.logs import get_logger
from covey.util.marks import asynchronous
from covey.util.shielding import shielded
from covey.util.unexpected import contained, stop_task

from ..interfaces import as_pins, check_pins, current_interfaces, usable_interfaces
from .constants import CLASS_IN, TYPE_SRV
from .host_name import HOST_PREFIX, host_name_for, identify_machine
from .service import MAX_INSTANCE_LENGTH, Service, full_type

if TYPE_CHECKING:
    from zeroconf import Zeroconf
    from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

    from .responder import LinkResponder

_DOT = "\u2024"
"""Looks like a dot. With a real one, the zeroconf package would end the label, and Avahi would show nothing."""
_PROBE_INTERVALS = 0.25, 0.25, 0.7
"""Seconds to wait after each query for a name that may be taken. Responders delay repeated answers by a second."""
_PROBE_ROUNDS_ON_NEW_LINK = 2
"""A switch may forward nothing during the first second or two after a link has come up."""
_MAX_NAME_ATTEMPTS = 100
"""The names that are tried. A host that claims every name must not keep this one probing for ever."""
_CONFLICT_WINDOW = 0.4
"""Seconds to wait for announcements from programs that probed the same name simultaneously. Neither has seen the
other's probe succeed, so only the announcements reveal the conflict."""
_CACHE_FLUSH_DELAY = 1.1
"""Seconds after which an announcement flushes other hosts' records from caches (RFC 6762, section 10.2)."""
_START_TIMEOUT = 300.0
"""Seconds to wait for zeroconf to start. Its own limit of 9 s can expire on an overloaded machine, and it does not
recover from that."""
_UNSENT = frozenset(
    (errno.ENETDOWN, errno.ENETUNREACH, errno.ENODEV, errno.ENXIO, errno.EADDRNOTAVAIL, errno.EPERM)
)
"""The errors of sending on an interface that is down, has been removed or has lost its address, or into a firewall."""

_log = get_logger(__name__)
_zeroconf_log = logging.getLogger("zeroconf")


class _Claim(NamedTuple):
    """An SRV record for an instance name. Of several that are announced simultaneously, the lowest wins."""

    is_covey: bool
    host: str
    port: int
    weight: int
    """Random, which tells apart programs with equal services on one machine, or on its clones."""

    @classmethod
    def of(cls, host: str, port: int, weight: int) -> Self:
        return cls(host.lower().startswith(HOST_PREFIX), host.lower(), port, weight)


class Zone:
    """A responder and querier from `__aenter__` to `__aexit__`, which adapts to changes of interfaces and addresses.

    Args:
        pins: names or addresses of interfaces; empty for all suitable ones.
        ipv6: use IPv6 alongside IPv4; otherwise only where there is no IPv4.
        on_interfaces_changed: called when the interfaces in use change.
        refresh_properties: returns the properties to announce after such a change; None to keep them.

    Attributes:
        interfaces: one row for each address in use.
        zeroconf: the responder's `Zeroconf` object, with its cache and listeners.
        service: the registered service as it is announced; None before that.

    Raises:
        InterfaceError: on entry, if the interface does not exist or is down.
        ResourceError: on entry, if the mDNS port (UDP 5353) cannot be shared.
    """

    def __init__(
        self,
        pins: Sequence[str] = (),
        *,
        ipv6: bool = True,
        on_interfaces_changed: Callable[[], Awaitable[None]] | None = None,
        refresh_properties: Callable[[], Mapping[str, bytes]] | None = None,
    ) -> None:
        self._pins = tuple(pins)
        self._ipv6: bool | None = ipv6 or None
        self.responder: AsyncZeroconf
        self.zeroconf: LinkResponder
        self.service: Service | None = None
        self._requested: Service | None = None
        """The service as it was requested, if its name must be probed on each link."""
        self._weight = 0
        self._lock = asyncio.Lock()
        """A link that comes up during a probe has missed some of it, and must wait for a probe of its own."""
        self._task: asyncio.Task[None] | None = None
        self.interfaces: tuple[Interface, ...] = ()
        self._on_interfaces_changed = on_interfaces_changed
        self._refresh_properties = refresh_properties

    async def __aenter__(self) -> Self:
        self.interfaces = self._initial_interfaces()
        await run_with_subprocess(partial(import_between_forks, "zeroconf.asyncio"))
        from zeroconf.asyncio import AsyncZeroconf

        try:
            self.zeroconf = self._open_responder()
        except OSError as error:
            raise ResourceError.of("mDNS (UDP port 5353)", error) from error
        self.responder = AsyncZeroconf(zc=self.zeroconf)
        _zeroconf_log.addFilter(self._should_log)
        try:
            await self._wait_started()
        except BaseException:
            await self.__aexit__()
            raise
        self._task = asyncio.create_task(self._watch_interfaces(), name="mdns interfaces")
        return self

    def _initial_interfaces(self) -> tuple[Interface, ...]:
        current = current_interfaces(self._pins, ipv6=self._ipv6)
        return _assigned(current or usable_interfaces(self._pins))

    def _open_responder(self) -> LinkResponder:
        from .responder import LinkResponder

        try:
            return LinkResponder(self.interfaces)
        except OSError, RuntimeError:  # zeroconf raises RuntimeError if an IPv6 address has disappeared.
            if (interfaces := self._initial_interfaces()) != self.interfaces:
                self.interfaces = interfaces
                return self._open_responder()
            # For IPv6, zeroconf lists the interfaces over netlink, which a sandbox may forbid.
            self._ipv6 = False
            self.interfaces = tuple(interface for interface in self.interfaces if interface.family == 4)
            if not self.interfaces:
                raise
            return LinkResponder(self.interfaces)

    async def __aexit__(self, *_: object) -> None:
        """Send a goodbye for the registered service, if any, and close; the goodbye takes about 0.3 s."""
        try:
            if self._task is not None:
                await stop_task(self._task)
        finally:
            await shielded(self._close())

    async def _close(self) -> None:
        try:
            self.zeroconf.drop_delayed_answers()
            await self.responder.async_close()
        finally:
            _zeroconf_log.removeFilter(self._should_log)

    async def _wait_started(self) -> None:
        from zeroconf import NotRunningException

        try:
            await self.zeroconf.async_wait_for_start(_START_TIMEOUT)
        except NotRunningException as error:
            raise ResourceError("mDNS", f"did not start within {_START_TIMEOUT:g} s") from error

    def _should_log(self, record: logging.LogRecord) -> bool:
        """Filter out zeroconf's traceback for a packet that cannot be sent, which is a normal event here."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, OSError) and error.errno in _UNSENT:
            _log.debug("mDNS cannot send on an interface: %s", error)
            return False
        return True

    def watch_packets(self, on_packet: Callable[[int], None]) -> None:
        """Call `on_packet` with the number of records in each received packet."""
        from zeroconf import RecordUpdate, RecordUpdateListener

        class Listener(RecordUpdateListener):
            def async_update_records(self, zc: Zeroconf, now: float, records: list[RecordUpdate]) -> None:
                on_packet(len(records))

        self.zeroconf.async_add_listener(Listener(), None)

    async def register(self, service: Service, *, is_unique: bool = False) -> Service:
        """Announce a service of this host, and return it as announced. If the name is taken, a number is appended.

        Args:
            is_unique: whether the name is known to be unique. Skipping the check saves a second.

        Raises:
            OptionError: no free name was found, or the name is not valid in DNS-SD.
        """
        if not is_unique:
            self._requested = service
            self._weight = int.from_bytes(os.urandom(2))
        async with self._lock:
            if not is_unique:
                self.zeroconf.muted = _links(self.interfaces) - _running_links(self.interfaces)
            return await self._register(service)

    async def _register(self, service: Service) -> Service:
        """Announce a service under the first of its names that is free."""
        from zeroconf import Error, NonUniqueNameException

        full = full_type(service.type)
        machine = await to_thread(identify_machine)
        host = service.host or host_name_for(machine, service.name, full)
        taken_hosts: set[str] = set()
        for name in names_for(service.name):
            if host in taken_hosts and not service.host:
                host = host_name_for(machine, name, full)
            named = replace(service, name=name, host=host, addresses=self._addresses())
            try:
                if await self._claim(named):
                    return named
            except NonUniqueNameException:
                pass
            except Error as error:
                reason = f"{service.name!r} cannot be registered: {type(error).__name__}"
                raise OptionError("name", reason) from error
            taken_hosts.update(rival.host for rival in self._rivals(named))
        raise OptionError("name", f"{service.name!r} is taken, and so are all numbered variants")

    async def _claim(self, service: Service) -> bool:
        """Announce a service unless its name is taken; return whether it has the name."""
        must_probe = self._requested is not None
        if must_probe and await self._is_taken(service):
            return False
        sent = await self.responder.async_register_service(self._info(service))
        self.service = service
        await sent
        return not must_probe or await self._wins_conflict(service)

    async def _is_taken(self, service: Service, *, rounds: int = 1) -> bool:
        """Query whether another program has the name of a service."""
        for interval in _PROBE_INTERVALS * rounds:
            if self._rivals(service):
                return True
            self.zeroconf.ask([(_full_name(service), TYPE_SRV)])
            await asyncio.sleep(interval)
        return bool(self._rivals(service))

    async def _wins_conflict(self, service: Service) -> bool:
        """Return whether we keep a name that was just announced. If not, the service is no longer registered."""
        await asyncio.sleep(_CONFLICT_WINDOW)
        rivals = self._rivals(service)
        if not rivals:
            return True
        if min(rivals) < self._own_claim(service):
            # No goodbye is sent, because it would also remove the other service.
            self.zeroconf.registry.async_remove(self._info(service))
            return False
        await asyncio.sleep(_CACHE_FLUSH_DELAY)
        # Browsers that hold the loser's record notice only a record that differs from the cached ones.
        await self._announce(self._info(service, priority=1))
        return True

    def _rivals(self, service: Service) -> set[_Claim]:
        """Return the claims of other programs to the name of a service."""
        from zeroconf import DNSService

        records = self.zeroconf.cache.async_all_by_details(_full_name(service), TYPE_SRV, CLASS_IN)
        claims = {
            _Claim.of(record.server, record.port, record.weight)
            for record in records
            if isinstance(record, DNSService)
        }
        return claims - {self._own_claim(service)}

    def _own_claim(self, service: Service) -> _Claim:
        return _Claim.of(service.host, service.port, self._weight)

    async def _probe_again(self, service: Service, requested: Service) -> None:
        """Announce the service on the muted links, under another name if its own is taken (RFC 6762, section 8)."""
        # Nobody hears a probe on a link without a carrier, so that stays muted until it has one.
        probed = _running_links(self.interfaces)
        self.zeroconf.cache.async_remove_records(self.zeroconf.cached())
        if await self._is_taken(service, rounds=_PROBE_ROUNDS_ON_NEW_LINK):
            self.zeroconf.drop_delayed_answers()
            goodbye = await self.responder.async_unregister_service(self._info(service))
            await goodbye
            self._unmute(probed)
        else:
            self._unmute(probed)
            await self._announce(self._info(service))
            if await self._wins_conflict(service):
                return
        renamed = await self._register(replace(requested, properties=service.properties))
        _log.warning(
            "the mDNS name %r is taken on this network, so the service is now called %r",
            service.name,
            renamed.name,
        )

    def _unmute(self, probed: set[int]) -> None:
        """Answer on the links that were probed, unless they have lost their carrier meanwhile."""
        self.zeroconf.muted -= probed & _running_links(list_interfaces())

    def _needs_probe(self) -> bool:
        return not self.zeroconf.muted.isdisjoint(_running_links(self.interfaces))

    async def _watch_interfaces(self) -> None:
        """Adapt to changes of interfaces and addresses."""
        changed = asyncio.Event()
        changed.set()  # An interface may have changed while zeroconf started.
        async with InterfaceWatch(changed.set):
            while True:
                await changed.wait()
                changed.clear()
                async with self._lock:
                    with contained("mDNS on changed interfaces"):
                        await self._update_interfaces()

    async def _update_interfaces(self) -> None:
        self.zeroconf.rows = list_interfaces()
        try:
            interfaces = _assigned(usable_interfaces(self._pins, ipv6=self._ipv6))
        except InterfaceError:  # The next change may bring a usable one.
            interfaces = tuple(row for row in self.interfaces if row.has(Flag.LOOPBACK))
        is_same = interfaces == self.interfaces
        new_links = {row.index for row in interfaces if row not in self.interfaces}
        self.interfaces = interfaces
        has_same_addresses = self.service is None or self.service.addresses == self._addresses()
        has_moved = bool(interfaces) and not has_same_addresses
        if is_same and not has_moved and not self._needs_probe():
            return
        if self.service is not None and interfaces:
            await self._move_service(self.service, new_links)
        else:
            await self.zeroconf.use(interfaces)
        if self._on_interfaces_changed is not None:
            await self._on_interfaces_changed()

    async def _move_service(self, service: Service, new_links: set[int]) -> None:
        """Announce the service on the current interfaces, with their addresses."""
        properties = service.properties if self._refresh_properties is None else self._refresh_properties()
        service = replace(service, addresses=self._addresses(), properties=properties)
        self.service = service
        if self._requested is not None:
            self.zeroconf.muted = (self.zeroconf.muted | new_links) & _links(self.interfaces)
        self.zeroconf.registry.async_update(self._info(service))
        await self.zeroconf.use(self.interfaces)
        if self._requested is not None and self._needs_probe():
            await self._probe_again(service, self._requested)
        else:
            await self._announce(self._info(service))

    async def announce_properties(self, properties: Mapping[str, bytes]) -> None:
        """Replace the properties of the registered service."""
        async with self._lock:
            if self.service is not None:
                self.service = replace(self.service, properties=properties)
                await self._announce(self._info(self.service))

    async def _announce(self, info: AsyncServiceInfo) -> None:
        """Update a registered service, and wait until its announcements have been sent."""
        sent = await self.responder.async_update_service(info)
        await sent

    def _info(self, service: Service, *, priority: int = 0) -> AsyncServiceInfo:
        """Return the description of a service for zeroconf."""
        from zeroconf.asyncio import AsyncServiceInfo

        return AsyncServiceInfo(
            full_type(service.type),
            _full_name(service),
            port=service.port,
            weight=self._weight,
            priority=priority,
            properties=dict(service.properties),
            server=service.host,
            parsed_addresses=[address.partition("%")[0] for address in service.addresses],
        )

    def _addresses(self) -> tuple[str, ...]:
        """Return the addresses of our services: those of the interfaces in use."""
        with_ipv6 = {interface.name for interface in self.interfaces if interface.family == 6}
        found = [interface.address for interface in self.interfaces]
        found += [row.address for row in list_interfaces() if row.family == 6 and row.name in with_ipv6]
        return tuple(dict.fromkeys(found))


@asynchronous
def advertise(
    name: str,
    service_type: str,
    port: int,
    *,
    properties: Mapping[str, str | bytes] | None = None,
    interfaces: str | Sequence[str] = (),
) -> AdvertisedService:
    """Return a context manager in which a service of this host is announced.

    Args:
        name: a readable name; if it is taken, a number is appended (`name-2`).
        service_type: such as `_http._tcp`.
        port: the port on which the service listens.
        properties: the content of the TXT record.
        interfaces: name or address, or several; empty for all suitable ones.

    Raises:
        OptionError: a value is not valid in DNS-SD.
    """
    full_type(service_type)
    values = {
        key: value.encode() if isinstance(value, str) else value for key, value in (properties or {}).items()
    }
    return AdvertisedService(Service(name, service_type, port, properties=values), interfaces)


@asynchronous
class AdvertisedService:
    """Announces a service while the context is open, on each link with this host's current addresses there.

    Raises:
        InterfaceError: on entry, if the interface does not exist or is down.
        ResourceError: on entry, if the mDNS port cannot be shared.
        OptionError: on entry, if the network has too many services of this name.
    """

    def __init__(self, service: Service, interfaces: str | Sequence[str] = ()) -> None:
        self._pins = as_pins(interfaces)
        self._zone = Zone(self._pins)
        self._service = service
        self._loop: asyncio.AbstractEventLoop | None = None

    def __repr__(self) -> str:
        service = self.service
        return f"<covey.AdvertisedService {service.name!r} of type {service.type!r} at port {service.port}>"

    @property
    def service(self) -> Service:
        """The service as it is announced now. Its name changes if it is taken on a network that this host joins."""
        return self._zone.service or self._service

    async def __aenter__(self) -> Self:
        """Check that the name is free, and announce the service; takes two or three seconds."""
        self._loop = running_loop()
        check_pins(self._pins)
        await self._zone.__aenter__()
        try:
            await self._zone.register(self._service)
        except BaseException:
            await self._zone.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Send a goodbye and stop announcing."""
        check_loop_to_close(self._loop)
        await self._zone.__aexit__(kind, error, trace)


def without_dots(name: str) -> str:
    """Replace dots with a look-alike character, so that the zeroconf package can announce the name."""
    return name.replace(".", _DOT)


def names_for(name: str) -> Iterator[str]:
    """Yield the name, then the name with numeric suffixes, shortened to fit: `_MAX_NAME_ATTEMPTS` in total."""
    base = without_dots(name)
    yield base
    for number in range(2, _MAX_NAME_ATTEMPTS + 1):
        suffix = f"-{number}"
        yield base.encode()[: MAX_INSTANCE_LENGTH - len(suffix)].decode("utf-8", "ignore") + suffix


def _assigned(rows: Sequence[Interface]) -> tuple[Interface, ...]:
    """Leave out tentative addresses, because zeroconf tries only once to bind to an address."""
    return tuple(row for row in rows if not row.is_tentative)


def _links(rows: Sequence[Interface]) -> set[int]:
    return {row.index for row in rows}


def _running_links(rows: Sequence[Interface]) -> set[int]:
    """Return the indexes of the interfaces that have a carrier, or need none."""
    return {row.index for row in rows if row.has_carrier}


def _full_name(service: Service) -> str:
    return f"{service.name}.{full_type(service.type)}"
