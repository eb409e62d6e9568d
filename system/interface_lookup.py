"""The network interfaces of this machine, one row per address, in Linux's terms.

Linux reports each interface's kind and its place among the others. macOS and Windows report less.
"""

import os
import socket
import sys
from collections.abc import Sequence

from .interface_record import Flag, Interface
from .interface_snapshot import current_rows
from .sockets import open_socket

_DISCARD_PORT = 9
"""Connecting a UDP socket only consults the routing table; nothing is sent to this port."""


def interface_addresses(name: str = "") -> list[Interface]:
    """Return the addresses of all interfaces, or of the one named `name`, with IPv4 addresses first."""
    return [row for row in list_interfaces() if row.address and name in ("", row.name, row.label)]


def list_interfaces() -> Sequence[Interface]:
    """Return every interface of this host (on Linux, of this network namespace), IPv4 addresses first.

    While a node runs, this is the process's snapshot, and the same object until something changes.

    Raises:
        OSError: the system cannot list its interfaces.
    """
    return current_rows()


def is_wireless(interface: Interface) -> bool | None:
    """Return whether an interface is Wi-Fi, or is a bridge, bond or VLAN on top of Wi-Fi.

    The answer is None if the system does not say, as for tunnels. A container or virtual machine cannot see its host's
    Wi-Fi, so COVEY_WIFI declares that all interfaces use it.
    """
    if interface.has(Flag.LOOPBACK):
        return False
    if os.environ.get("COVEY_WIFI", "").lower() not in ("", "0", "no", "false", "off", "n", "f"):
        return True
    return interface.is_wifi


def zone_of(index: int) -> str:
    """Return the zone that link-local addresses use for an interface index: its name, as in `fe80::1%eth0`.

    On Windows it is the index, because address parsing there does not accept the names that users see.
    """
    try:
        return str(index) if sys.platform == "win32" else socket.if_indextoname(index)
    except OSError:
        return str(index)


def zone_number(zone: str) -> int:
    """Return the index of the interface that a link-local zone names. Raises OSError if there is none."""
    if zone.isdecimal():
        return int(zone)
    try:
        return socket.if_nametoindex(zone)
    except OSError:
        for row in list_interfaces():
            if row.name == zone:
                return row.index
        raise


def route_source(host: str, *, on_link: bool = False) -> str | None:
    """Return our source address towards a numeric one; None if there is no route or no free descriptor.

    With `on_link`, a route through a gateway does not count.
    """
    address, _, zone = host.partition("%")
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.inet_pton(family, address)  # This fails for a name, which `connect` would resolve.
        with open_socket(family, socket.SOCK_DGRAM) as probe:
            if on_link:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)
            if family is socket.AF_INET:
                probe.connect((address, _DISCARD_PORT))
                return str(probe.getsockname()[0])
            probe.connect((address, _DISCARD_PORT, 0, zone_number(zone) if zone else 0))
            source, _, _, index = probe.getsockname()
            return f"{source}%{zone_of(index)}" if index else str(source)
    except OSError, ValueError:
        return None


def is_local_address(host: str) -> bool:
    """Whether a numeric address belongs to this machine."""
    if host.startswith("127."):
        return True
    source = route_source(host)
    if source is None:
        return False
    return _without_zone(source) == _without_zone(host)


def _without_zone(address: str) -> str:
    return address.partition("%")[0]
