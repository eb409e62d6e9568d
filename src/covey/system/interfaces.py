"""The network interfaces of this machine, one row per address, in Linux's terms.

Linux reports each interface's type. On macOS and Windows, parts of that are derived from names and addresses.
"""

from __future__ import annotations

import os
import re
import socket
import sys
from collections.abc import Iterator
from ipaddress import ip_address

from .interface import Flag, Hardware, Interface
from .sockets import open_socket

_DISCARD_PORT = 9
"""Connecting a UDP socket only consults the routing table; nothing is sent to this port."""
_PEER_TO_PEER = r"(?:awdl|llw|anpi|ap)\d"
"""Names of macOS' peer-to-peer interfaces, which are reserved for the system."""
_TUNNEL = r"(?:utun|ipsec|gif|stf)\d"


def interface_addresses(name: str = "") -> list[Interface]:
    """Return the addresses of all interfaces, or of the one named `name`, with IPv4 addresses first."""
    return [row for row in list_interfaces() if row.address and name in ("", row.name, row.label)]


def list_interfaces() -> list[Interface]:
    """Return every interface of this host (on Linux, of this network namespace), IPv4 addresses first.

    Raises:
        OSError: the system cannot list its interfaces.
    """
    if sys.platform == "win32":
        from .windows_interfaces import list_adapters

        return list_adapters()
    if sys.platform == "linux" or sys.platform == "android":
        from .linux_interfaces import list_links

        return list_links()
    return list(_query_getifaddrs())


def is_wireless(interface: Interface) -> bool | None:
    """Return whether an interface is Wi-Fi, or is a bridge, bond or VLAN on top of Wi-Fi.

    The answer is None if it is unknown: for tunnels, and on systems other than Linux. A container or virtual machine
    cannot see its host's Wi-Fi, so COVEY_WIFI declares that all interfaces use it.
    """
    if interface.has(Flag.LOOPBACK):
        return False
    if os.environ.get("COVEY_WIFI", "").lower() not in ("", "0", "no", "false", "off", "n", "f"):
        return True
    if sys.platform == "linux" or sys.platform == "android":
        from .linux_interfaces import uses_wifi

        return uses_wifi(interface)
    return None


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


def _query_getifaddrs() -> Iterator[Interface]:
    """Yield the addresses on macOS and BSD."""
    import ifaddr

    for adapter in sorted(ifaddr.get_adapters(), key=lambda adapter: adapter.index or 0):
        for entry in sorted(adapter.ips, key=lambda entry: entry.is_IPv6):
            version, address = (4, entry.ip) if isinstance(entry.ip, str) else (6, entry.ip[0])
            yield _interface(adapter.name, adapter.index or 0, version, address, entry.network_prefix)


def _interface(name: str, index: int, family: int, address: str, prefix_length: int) -> Interface:
    """Build an `Interface`, inferring its flags and hardware type from its name and address."""
    flags = Flag.MULTICAST | Flag.BROADCAST
    hardware = Hardware.ETHERNET
    label = ""
    if ip_address(address).is_loopback:
        flags = Flag.MULTICAST | Flag.LOOPBACK
        hardware = Hardware.LOOPBACK
        label = "lo"
    elif re.match(_PEER_TO_PEER, name):
        flags = 0
    elif re.match(_TUNNEL, name):
        hardware = Hardware.TUNNEL
    flags |= Flag.UP | Flag.RUNNING
    return Interface(name, index, flags, hardware, family, address, prefix_length, label=label)


def route_source(host: str) -> str | None:
    """Return our source address towards a numeric one; None if there is no route or no free descriptor."""
    address, _, zone = host.partition("%")
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.inet_pton(family, address)  # This fails for a name, which `connect` would resolve.
        with open_socket(family, socket.SOCK_DGRAM) as probe:
            if family is socket.AF_INET:
                probe.connect((address, _DISCARD_PORT))
                return str(probe.getsockname()[0])
            probe.connect((address, _DISCARD_PORT, 0, zone_number(zone) if zone else 0))
            source, _, _, index = probe.getsockname()
            return f"{source}%{zone_of(index)}" if index else str(source)
    except (OSError, ValueError):
        return None
