"""What Linux's routes say about interfaces (RTM_GETROUTE in rtnetlink(7))."""

from collections.abc import Iterator
from itertools import islice
from struct import Struct

from .netlink import RTA_OIF, RTM_GETROUTE, attributes, dump_messages, integer

_HEAD = Struct("=BB2xB2xB4x")
"""Family, length of the destination's prefix, table, and type (rtmsg)."""
_NEXT_HOP = Struct("=H2xi")
"""Length and interface index (rtnexthop)."""
_RTA_MULTIPATH = 9
_RTN_UNICAST = 1
_RT_TABLE_MAIN = 254
_MAX_ROUTES = 4096
"""Routes of one family that are read. A BGP router has a million, and the kernel lists IPv4's default route first."""


def is_default(route: bytes) -> bool:
    """Whether this is a default route of the main table. Other tables hold those of proxies and containers."""
    _, prefix_length, table, _ = _HEAD.unpack_from(route)
    return bool(prefix_length == 0 and table == _RT_TABLE_MAIN)


def with_default_route(family: int) -> frozenset[int]:
    """Return the indexes of the interfaces with a default route. Raises OSError or ProtocolError if netlink fails."""
    indexes: set[int] = set()
    for _, route in islice(dump_messages(RTM_GETROUTE, _HEAD.pack(family, 0, 0, 0)), _MAX_ROUTES):
        if route and is_default(route) and _HEAD.unpack_from(route)[-1] == _RTN_UNICAST:
            indexes.update(_next_hops(attributes(route[_HEAD.size :])))
    return frozenset(indexes)


def _next_hops(fields: dict[int, bytes]) -> Iterator[int]:
    """Yield the indexes of a route's interfaces."""
    yield integer(fields, RTA_OIF)
    hops = fields.get(_RTA_MULTIPATH, b"")
    while len(hops) >= _NEXT_HOP.size:
        length, index = _NEXT_HOP.unpack_from(hops)
        yield index
        hops = hops[max(length, _NEXT_HOP.size) :]
