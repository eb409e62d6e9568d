"""Lists Windows network interfaces (GetAdaptersAddresses, iphlpapi.h).

ifaddr reports neither the state nor the type of an adapter.
"""

import re
import sys
from collections.abc import Iterator
from ctypes import (
    POINTER,
    Structure,
    c_char_p,
    c_int,
    c_ubyte,
    c_uint8,
    c_uint32,
    c_uint64,
    c_void_p,
    c_wchar_p,
    cast,
    create_string_buffer,
    pointer,
    string_at,
)
from socket import AF_INET, AF_INET6, inet_ntop
from typing import Any

from .interface_record import Flag, Hardware, Interface

_SKIP = 0x2 | 0x4 | 0x8
"""Flags that omit anycast addresses, multicast addresses and name servers."""
_INCLUDE_GATEWAYS = 0x80
_ERROR_BUFFER_OVERFLOW = 111
_ERROR_NO_DATA = 232
"""Windows error codes (winerror.h)."""
_INITIAL_BUFFER_SIZE = 16 * 1024
_NO_MULTICAST = 0x10
_UP = 1
_HARDWARE = {23: Hardware.PPP, 24: Hardware.LOOPBACK, 131: Hardware.TUNNEL}
"""By interface type (IF_TYPE_*); the others are treated as Ethernet."""
_WIFI = 71
"""IF_TYPE_IEEE80211. Other types prove nothing, because a virtual switch on top of Wi-Fi claims to be Ethernet."""
_TUNNEL = re.compile(r"tunnel|\btap\b|\bvpn\b|wintun|zerotier|anyconnect|\bwan miniport", re.I)
"""Substrings in the names or descriptions of tunnels, many of which claim to be Ethernet."""
_PEER_TO_PEER = "Wi-Fi Direct"
"""Part of the description of peer-to-peer adapters, which are reserved for the system."""


class _SocketAddress(Structure):
    """`SOCKET_ADDRESS`."""

    _fields_ = (("raw", c_void_p), ("length", c_int))


class _Address(Structure):
    """`IP_ADAPTER_UNICAST_ADDRESS`."""


_Address._fields_ = [
    ("length", c_uint32),
    ("flags", c_uint32),
    ("next", POINTER(_Address)),
    ("where", _SocketAddress),
    ("origins", c_int * 3),
    ("lifetimes", c_uint32 * 3),
    ("prefix_length", c_uint8),
]


class _Adapter(Structure):
    """The beginning of `IP_ADAPTER_ADDRESSES`."""


_Adapter._fields_ = [
    ("length", c_uint32),
    ("index", c_uint32),
    ("next", POINTER(_Adapter)),
    ("identifier", c_char_p),
    ("addresses", POINTER(_Address)),
    ("unused_lists", c_void_p * 3),
    ("suffix", c_wchar_p),
    ("description", c_wchar_p),
    ("name", c_wchar_p),
    ("hardware_address", c_ubyte * 8),
    ("hardware_address_length", c_uint32),
    ("flags", c_uint32),
    ("mtu", c_uint32),
    ("type", c_uint32),
    ("status", c_int),
    ("index6", c_uint32),
    ("zones", c_uint32 * 16),
    ("prefixes", c_void_p),
    ("speeds", c_uint64 * 2),
    ("name_servers", c_void_p),
    ("gateways", c_void_p),
]


def list_adapters() -> list[Interface]:
    """Return every address of this host with its interface, IPv4 addresses first."""
    data = create_string_buffer(_INITIAL_BUFFER_SIZE)
    size = c_uint32(_INITIAL_BUFFER_SIZE)
    while (error := _query_adapters(data, size)) == _ERROR_BUFFER_OVERFLOW:
        data = create_string_buffer(size.value)
    if error == _ERROR_NO_DATA:
        return []
    if error:
        raise OSError(error, "cannot list the network interfaces")
    rows = []
    adapter = cast(data, POINTER(_Adapter))
    while adapter:
        rows += _rows(adapter.contents)
        adapter = adapter.contents.next
    return rows


def _query_adapters(data: Any, size: c_uint32) -> int:
    if sys.platform != "win32":
        raise OSError("not Windows")
    import ctypes

    number: int = ctypes.windll.iphlpapi.GetAdaptersAddresses(
        0, _SKIP | _INCLUDE_GATEWAYS, None, data, pointer(size)
    )
    return number


def _rows(adapter: Any) -> list[Interface]:
    flags = Flag.BROADCAST if adapter.flags & _NO_MULTICAST else Flag.BROADCAST | Flag.MULTICAST
    hardware = _HARDWARE.get(adapter.type, Hardware.ETHERNET)
    label = adapter.description
    if hardware == Hardware.LOOPBACK:
        flags = Flag.LOOPBACK | Flag.MULTICAST
        label = "lo"
    elif _TUNNEL.search(f"{adapter.name} {label}"):
        hardware = Hardware.TUNNEL
    elif _PEER_TO_PEER in label:
        flags = 0
    if adapter.status == _UP:
        flags |= Flag.UP | Flag.RUNNING
    index = adapter.index or adapter.index6
    found = sorted(_addresses(adapter.addresses)) or [(4, "", 0)]
    has_gateway = bool(adapter.gateways)
    is_wifi = True if adapter.type == _WIFI else None
    return [
        Interface(
            adapter.name,
            index,
            flags,
            hardware,
            *address,
            label=label,
            has_gateway=has_gateway,
            is_wifi=is_wifi,
        )
        for address in found
    ]


def _addresses(entry: Any) -> Iterator[tuple[int, str, int]]:
    """Yield version, address and prefix length."""
    while entry:
        raw = string_at(entry.contents.where.raw, entry.contents.where.length)
        if int.from_bytes(raw[:2], "little") == AF_INET:
            yield 4, inet_ntop(AF_INET, raw[4:8]), entry.contents.prefix_length
        else:
            yield 6, inet_ntop(AF_INET6, raw[8:24]), entry.contents.prefix_length
        entry = entry.contents.next
