"""Lists the network interfaces of macOS and BSD with netifaces.

netifaces reports no flags, but its entries follow from them: an address has a `peer` on a point-to-point link, and a
device with a link-layer address can broadcast. It does not say whether a device is up, so all count as up.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from .interface import Flag, Hardware, Interface

_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_UNUSABLE = 0x02 | 0x04
"""IN6_IFF_TENTATIVE and IN6_IFF_DUPLICATED (netinet6/in6_var.h)."""
_EXPIRING = 0x10 | 0x80
"""IN6_IFF_DEPRECATED and IN6_IFF_TEMPORARY."""
_PEER_TO_PEER = ("awdl", "llw", "anpi", "ap", "p2p")
"""macOS reserves these devices for itself, but describes them like any Ethernet card."""

_Entries = Mapping[int, list[dict[str, Any]]]
"""A device's addresses by family."""


def list_devices() -> list[Interface]:
    """Return every interface of this host, IPv4 addresses first."""
    import netifaces  # Other systems do not install it, but tools import all modules.

    with_gateway: set[str] = set()
    with suppress(OSError):  # A sandbox may hide the routes.
        gateways: Any = netifaces.gateways()
        with_gateway = {name for family in _FAMILIES.values() for _, name, *_ in gateways.get(family, ())}
    rows: list[Interface] = []
    # netifaces' own lists of all devices leak memory, and this function runs every few seconds.
    for index, name in sorted(socket.if_nameindex()):
        with suppress(ValueError):  # The device has just gone.
            rows += _rows(name, index, netifaces.ifaddresses(name), has_gateway=name in with_gateway)
    return rows


def _rows(name: str, index: int, entries: _Entries, *, has_gateway: bool) -> Iterator[Interface]:
    addresses = [
        (version, entry) for version, family in _FAMILIES.items() for entry in entries.get(family, ())
    ]
    flags, hardware = _link_type(name, entries, [entry for _, entry in addresses])
    for version, entry in addresses or [(4, {"addr": ""})]:
        state = entry.get("flags", 0)
        yield Interface(
            name,
            index,
            flags | Flag.UP | Flag.RUNNING,
            hardware,
            version,
            _host(entry),
            _prefix_length(entry.get("netmask", "")),
            label="lo" if hardware == Hardware.LOOPBACK else "",
            has_gateway=has_gateway,
            is_tentative=bool(state & _UNUSABLE),
            is_temporary=bool(state & _EXPIRING),
            configured_broadcast=entry.get("broadcast", ""),
        )


def _link_type(name: str, entries: _Entries, addresses: list[dict[str, Any]]) -> tuple[int, int]:
    """Return a device's flags and its hardware type."""
    from netifaces import AF_LINK

    if any(ip_address(_host(entry)).is_loopback for entry in addresses):
        return Flag.LOOPBACK | Flag.MULTICAST, Hardware.LOOPBACK
    has_link_layer = any(entry.get("addr") for entry in entries.get(AF_LINK, ()))
    if not has_link_layer or any("peer" in entry for entry in addresses):
        return Flag.POINT_TO_POINT | Flag.MULTICAST, Hardware.NONE
    if name.rstrip("0123456789") in _PEER_TO_PEER:
        return 0, Hardware.ETHERNET
    # The entry `broadcast` is no evidence, because netifaces omits it for 169.254.0.0/16.
    return Flag.BROADCAST | Flag.MULTICAST, Hardware.ETHERNET


def _host(entry: Mapping[str, str]) -> str:
    return entry["addr"].partition("%")[0]


def _prefix_length(netmask: str) -> int:
    mask, _, length = netmask.partition("/")
    if length:
        return int(length)
    return int(ip_address(mask)).bit_count() if mask else 0
