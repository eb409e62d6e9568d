"""What Linux's routes say about interfaces (RTM_GETROUTE in rtnetlink(7))."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from itertools import islice
from struct import Struct

from covey.values import Value

from .netlink import RTA_GATEWAY, RTA_OIF, RTM_GETROUTE, attributes, dump_messages, integer

_HEAD = Struct("=BB5xB4x")
"""Family, length of the destination's prefix, and type (rtmsg)."""
_NEXT_HOP = Struct("=H2xi")
"""Length and interface index (rtnexthop)."""
_RTA_MULTIPATH = 9
_RTN_UNICAST = 1
_HOST_PREFIX = 32
_MAX_ROUTES = 4096
"""Routes of one family that are read. A BGP router has a million, and the kernel lists IPv4's default route first."""


class RoutedInterfaces(Value):
    """The indexes of the interfaces that have certain routes."""

    default: frozenset[int] = frozenset()
    to_hosts: frozenset[int] = frozenset()
    """Those with a direct route to a single IPv4 address."""


def is_relevant(route: bytes) -> bool:
    """Whether a route can affect `routed_interfaces`."""
    family, prefix_length, kind = _HEAD.unpack_from(route)
    is_to_host = family == socket.AF_INET and prefix_length == _HOST_PREFIX
    return bool(kind == _RTN_UNICAST and (prefix_length == 0 or is_to_host))


def routed_interfaces(family: int) -> RoutedInterfaces:
    """Read the routes of an address family. Raises OSError or ProtocolError if netlink fails."""
    default: set[int] = set()
    to_hosts: set[int] = set()
    for _, route in islice(dump_messages(RTM_GETROUTE, _HEAD.pack(family, 0, 0)), _MAX_ROUTES):
        if not route or not is_relevant(route):
            continue
        fields = attributes(route[_HEAD.size :])
        _, prefix_length, _ = _HEAD.unpack_from(route)
        if prefix_length == 0:
            default.update(_next_hops(fields))
        elif RTA_GATEWAY not in fields:
            to_hosts.add(integer(fields, RTA_OIF))
    return RoutedInterfaces(frozenset(default), frozenset(to_hosts))


def _next_hops(fields: dict[int, bytes]) -> Iterator[int]:
    """Yield the indexes of a route's interfaces."""
    yield integer(fields, RTA_OIF)
    hops = fields.get(_RTA_MULTIPATH, b"")
    while len(hops) >= _NEXT_HOP.size:
        length, index = _NEXT_HOP.unpack_from(hops)
        yield index
        hops = hops[max(length, _NEXT_HOP.size) :]
