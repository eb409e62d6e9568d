"""Lists the network interfaces of macOS and BSD.

ifaddr reports the addresses, netifaces the default routes, and the system the flags. netifaces' `ifaddresses` must not
be used: on macOS, it leaks memory with each call, and crashes the process if no descriptor is free.
"""

import ctypes
import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any

import ifaddr

from .interface_record import Flag, Hardware, Interface

_SIOCGIFAFLAG_IN6 = 0xC1206949
"""Asks for the flags of an IPv6 address (netinet6/in6_var.h)."""
_REQUEST = struct.Struct("=16sBB6x16sI244x")
"""`struct in6_ifreq`: a device's name, and the length, family, address and zone of a `sockaddr_in6`."""
_ANSWER = struct.Struct("=16xI")
_SOCKADDR_IN6_SIZE = 28
_UNUSABLE = 0x02 | 0x04
"""IN6_IFF_TENTATIVE and IN6_IFF_DUPLICATED."""
_EXPIRING = 0x10 | 0x80
"""IN6_IFF_DEPRECATED and IN6_IFF_TEMPORARY."""
_PEER_TO_PEER = ("awdl", "llw", "anpi", "ap", "p2p")
"""macOS reserves these devices for itself, but describes them like any Ethernet card."""


class _Entry(ctypes.Structure):
    """The beginning of `struct ifaddrs`, which is the same on all systems."""


_Entry._fields_ = [("next", ctypes.POINTER(_Entry)), ("name", ctypes.c_char_p), ("flags", ctypes.c_uint)]


def list_devices() -> list[Interface]:
    """Return every interface of this host, IPv4 addresses first. All count as up.

    Raises:
        OSError: the system cannot list them.
    """
    device_flags = _device_flags()
    with_gateway = _devices_with_gateway()
    rows: list[Interface] = []
    # A device that has just come or gone lacks its index or its flags.
    adapters = [
        one
        for one in ifaddr.get_adapters(include_unconfigured=True)
        if one.index and one.name in device_flags
    ]
    for adapter in sorted(adapters, key=lambda adapter: adapter.index or 0):
        rows += _rows(adapter, device_flags[adapter.name], has_gateway=adapter.name in with_gateway)
    return rows


def _rows(adapter: Any, device_flags: int, *, has_gateway: bool) -> Iterator[Interface]:
    flags, hardware = _link_type(adapter.name, device_flags)
    ipv4 = [(4, entry.ip, entry.network_prefix) for entry in adapter.ips if entry.is_IPv4]
    ipv6 = [(6, entry.ip[0], entry.network_prefix) for entry in adapter.ips if entry.is_IPv6]
    for version, address, prefix_length in ipv4 + ipv6 or [(4, "", 0)]:
        state = _ipv6_flags(adapter.name, adapter.index, address) if version == 6 else 0
        yield Interface(
            adapter.name,
            adapter.index,
            flags | Flag.UP | Flag.RUNNING,
            hardware,
            version,
            address,
            prefix_length,
            label="lo" if hardware == Hardware.LOOPBACK else "",
            has_gateway=has_gateway,
            is_tentative=bool(state & _UNUSABLE),
            is_temporary=bool(state & _EXPIRING),
        )


def _link_type(name: str, device_flags: int) -> tuple[int, int]:
    """Return a device's flags in Linux's terms, and its hardware type. The bits read here are the same on Linux."""
    if device_flags & Flag.LOOPBACK:
        return Flag.LOOPBACK | Flag.MULTICAST, Hardware.LOOPBACK
    if device_flags & Flag.POINT_TO_POINT or not device_flags & Flag.BROADCAST:
        return Flag.POINT_TO_POINT | Flag.MULTICAST, Hardware.NONE
    if name.rstrip("0123456789") in _PEER_TO_PEER:
        return 0, Hardware.ETHERNET
    return Flag.BROADCAST | Flag.MULTICAST, Hardware.ETHERNET


def _devices_with_gateway() -> set[str]:
    import netifaces  # Other systems do not install it.

    # A sandbox may hide the routes. The package netifaces2 has the same module, but cannot read them.
    with suppress(OSError, NotImplementedError):
        gateways: Any = netifaces.gateways()
        return {
            name for family in (socket.AF_INET, socket.AF_INET6) for _, name, *_ in gateways.get(family, ())
        }
    return set()


def _device_flags() -> dict[str, int]:
    """Return the flags of each device, which ifaddr reads but does not report."""
    first = ctypes.POINTER(_Entry)()
    if _libc().getifaddrs(ctypes.byref(first)) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    try:
        flags = {}
        entry = first
        while entry:
            flags[os.fsdecode(entry.contents.name)] = entry.contents.flags
            entry = entry.contents.next
        return flags
    finally:
        _libc().freeifaddrs(first)


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _ipv6_flags(name: str, index: int, address: str) -> int:
    """Return the flags of an IPv6 address, or none if the system does not say."""
    if sys.platform == "win32":
        return 0
    import fcntl

    packed = socket.inet_pton(socket.AF_INET6, address)
    zone = index if address.startswith("fe80:") else 0
    request = _REQUEST.pack(os.fsencode(name), _SOCKADDR_IN6_SIZE, socket.AF_INET6, packed, zone)
    with suppress(OSError), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
        flags: int = _ANSWER.unpack_from(fcntl.ioctl(probe, _SIOCGIFAFLAG_IN6, request))[0]
        return flags
    return 0
