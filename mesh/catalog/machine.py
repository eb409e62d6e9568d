"""Follows the name and the addresses of this machine, and announces them with the details of its ports."""

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from covey.discovery.interfaces import current_candidates, is_pinned
from covey.discovery.reach import own_address
from covey.discovery.topology import Role
from covey.security.trust.node_ids import machine_mark
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from covey.system.interface_record import Flag
from covey.system.interface_watch import InterfaceWatch
from covey.system.ip_state import forwards_packets
from covey.system.threads import to_thread
from covey.util.timers import wait_event
from covey.util.unexpected import contained, keep_running
from covey.util.values import Value

from ..config import NodeConfig
from ..headers import HEADER_HOST
from ..members.interface import Members
from ..services.dispatcher import ServiceDispatcher
from . import wire

_POLL_INTERVAL = 1.0
"""Seconds between checks of the host name, and of the address at which the seeds see this node. Changes of these cause
no events, so the catalog shows them up to this much later."""
_RESCAN_INTERVAL = 30.0
"""Seconds between scans of the interfaces when the system reports no change. These scans find changes of IP forwarding
and of the preferred route."""


class LocalAddress(Value):
    """An address of this machine."""

    host: str
    network: IPv4Network | IPv6Network
    interface: str = ""
    is_tunnel: bool = False
    is_inner: bool = False
    """Whether the address's network is private to this machine, such as a bridge for containers."""
    is_stated: bool = True
    """Whether the node announces this address for its ports."""

    def __str__(self) -> str:
        return f"{self.host}/{self.network.prefixlen}"


class Networks(Value):
    """The addresses of this machine, the best first."""

    addresses: tuple[LocalAddress, ...] = ()
    is_router: bool = False
    link_local: tuple[str, ...] = ()

    def containing(self, host: str) -> LocalAddress | None:
        """Return this machine's address in the network that a host belongs to; None if it is in none of them."""
        address = ip_address(host)
        matches = [own for own in self.addresses if address in own.network]
        return max(matches, key=lambda own: own.network.prefixlen, default=None)

    def has(self, host: str) -> bool:
        """Whether an address belongs to this machine."""
        return any(own.host == host for own in self.addresses)


_LOOPBACK = LocalAddress("127.0.0.1", ip_network("127.0.0.0/8"))


def scan_networks(pins: Sequence[str], *, may_block: bool) -> Networks:
    """Return the addresses of the interfaces that have a link. Raises OSError if they cannot be listed."""
    default = own_address(pins)
    ranked = []
    for candidate in current_candidates(pins):
        row = candidate.interface
        is_stated = is_pinned(row, pins)
        has_link = row.has(Flag.UP) and row.has_carrier
        has_address = row.address and not row.is_tentative
        if not (has_link and has_address and wire.host_address(row.address)):
            continue
        is_chosen = bool(pins) and is_stated
        if row.has(Flag.LOOPBACK) and not is_chosen:
            continue
        role = Role.LAN if is_chosen else candidate.role
        network = ip_network((row.address, row.prefix_length), strict=False)
        is_inner = role not in (Role.LAN, Role.TUNNEL)
        own = LocalAddress(row.address, network, row.name, role is Role.TUNNEL, is_inner, is_stated)
        is_default = row.address == default
        # The lowest rank is the best, so False sorts before True, and IPv4 before IPv6.
        rank = is_inner, row.is_temporary, row.family, own.is_tunnel, not is_default
        if own.host != "::1" or "::1" in pins:
            ranked.append((rank, own))
    ranked.sort(key=lambda entry: entry[0])
    by_host = {own.host: own for _, own in ranked}
    used = (one.interface for one in current_candidates(pins, ipv6=True) if one.is_used)
    link_local = tuple(row.address for row in used if row.family == 6)[: wire.MAX_ADDRESSES]
    return Networks(tuple(by_host.values()), may_block and forwards_packets(), link_local)


def _host_name() -> str:
    return socket.gethostname().partition(".")[0].encode(errors="replace").decode()


first_host_name = cache(_host_name)
"""Returns the host name as this process first saw it. A node that announces this name also announces later changes of
the host name."""


class OwnMachine:
    """The machine on which a node runs.

    Attributes:
        networks: all addresses of the machine.
        hosts: those at which ports are offered, the best first; the loopback address if there is no other.
        version: increases when `networks` changes.
        observers: functions to call then, or when the name or `maintenance` changes.
        maintenance: why the node's ports are withdrawn; empty if they are not.
    """

    _task: asyncio.Task[None]

    def __init__(self, config: NodeConfig, members: Members, services: ServiceDispatcher) -> None:
        self.observers: list[Callable[[], None]] = []
        self.version = 0
        self.maintenance = ""
        self._config = config
        self._members = members
        self._services = services
        self._id = ""
        self._name = config.headers.get(HEADER_HOST) or first_host_name()
        self._follows_name = self._name == first_host_name()
        self._is_direct = False
        self._ports: dict[object, tuple[str, wire.PortDetails]] = {}
        self._set_networks(scan_networks(config.interfaces, may_block=False))

    def start(self, tasks: asyncio.TaskGroup) -> None:
        """Follow changes until `close`."""
        self._task = tasks.create_task(keep_running("the addresses", self._follow), name="the addresses")

    async def announce(self) -> None:
        """Announce the machine from now on."""
        if not self._id:
            self._id = await to_thread(machine_mark, b"catalog")
            self._handle_change()
            self._services.announce_details()

    def close(self) -> None:
        """Stop following changes."""
        self._task.cancel()

    @property
    def name(self) -> str:
        """The current host name."""
        return self._name

    @property
    def pins(self) -> tuple[str, ...]:
        """The interfaces that the user chose; empty for all usable ones."""
        return tuple(self._config.interfaces)

    @property
    def lan_hosts(self) -> list[str]:
        """The entries of `hosts` that are neither in a tunnel nor on a bridge for containers."""
        return [own.host for own in self._stated if not (own.is_inner or own.is_tunnel)]

    @property
    def permissions(self) -> Permissions:
        """This node's current permissions."""
        trust = self._config.trust
        return UNRESTRICTED if trust is None else trust.permissions_of(None)

    @property
    def details(self) -> wire.Details:
        """The description of this machine and its ports that the node announces."""
        return wire.Details(
            self._name,
            self._id,
            tuple(str(own) for own in self._stated if not own.is_inner),
            tuple(str(own) for own in self._stated if own.is_inner),
            self._is_direct,
            dict(self._ports.values()),
            self.maintenance,
            self.networks.link_local if HEADER_HOST in self._config.headers else (),
        )

    def set_maintenance(self, reason: str) -> None:
        """Withdraw all ports of the node for this reason, or bring them back if it is empty. Their checks go on."""
        if reason != self.maintenance:
            self.maintenance = reason
            self._handle_change()
            # Announce it before any tags of a new agent, or waiting jobs would go to the workers of its machine.
            self._services.announce_details()

    def describe_port(self, offer: object, key: str, details: wire.PortDetails) -> None:
        """Set the details of an offer. They are announced together with the change of its service that follows."""
        before = self._ports.get(offer)
        if details == wire.PortDetails():
            self._ports.pop(offer, None)
        else:
            self._ports[offer] = key, details
        if self._ports.get(offer) != before:
            self._announce()

    def forget_port(self, offer: object) -> None:
        """Remove the details of an offer."""
        if offer in self._ports:
            del self._ports[offer]
            self._announce()

    def _announce(self) -> None:
        if self._id:
            self._services.set_details(wire.encode_details(self.details))

    def _set_networks(self, networks: Networks) -> None:
        self.networks = networks
        stated = [own for own in networks.addresses if own.is_stated]
        self._stated = stated[: wire.MAX_ADDRESSES] or [_LOOPBACK]
        self.hosts = tuple(own.host for own in self._stated)
        self.version += 1
        self._handle_change()

    def _handle_change(self) -> None:
        self._announce()
        for callback in list(self.observers):
            with contained("a new address"):
                callback()

    async def _follow(self) -> None:
        loop = asyncio.get_running_loop()
        changed = asyncio.Event()
        scan_at = 0.0
        async with InterfaceWatch(changed.set):
            while True:
                await wait_event(changed, _POLL_INTERVAL)
                if changed.is_set() or loop.time() >= scan_at:
                    changed.clear()
                    scan_at = 0.0  # If the scan fails, the next poll repeats it.
                    with suppress(OSError):  # The process has no free descriptors.
                        networks = await to_thread(scan_networks, self._config.interfaces, may_block=True)
                        scan_at = loop.time() + _RESCAN_INTERVAL
                        if networks != self.networks:
                            self._set_networks(networks)
                self._poll()

    def _poll(self) -> None:
        """Announce a change of the host name, or of whether the seeds see this machine without NAT."""
        name = _host_name() if self._follows_name else self._name
        seen = [place.rpartition(":")[0].strip("[]") for place in self._members.seen_at]
        seen = [host for host in seen if not wire.is_loopback(host)]
        if seen:
            is_direct = all(host in self.hosts for host in seen)
        else:
            # Only a seed on another machine can reveal NAT, so keep the previous result.
            is_direct = self._is_direct
        if (name, is_direct) != (self._name, self._is_direct):
            self._name = name
            self._is_direct = is_direct
            self._handle_change()
