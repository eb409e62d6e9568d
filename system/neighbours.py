"""Linux's tables of neighbours on a link, which all containers of a machine share. A full table drops packets."""

import socket
from contextlib import suppress
from struct import Struct
from typing import Final

from covey.errors import ProtocolError
from covey.util.values import Value

from . import netlink

_RTM_GETNEIGHTBL: Final = 66
_HEAD_SIZE: Final = 4
_NDTA_THRESH3 = 4
_NDTA_CONFIG = 5
_NDTA_STATS = 7
_LIMIT: Final = Struct("=I")
_ENTRIES: Final = Struct("=4xI")
_OVERFLOWS: Final = Struct("=80xQ")
"""The fields `ndtc_entries` and `ndts_table_fulls` of linux/neighbour.h."""
_PROTOCOLS: Final[dict[int, str]] = {socket.AF_INET: "ipv4", socket.AF_INET6: "ipv6"}


class NeighbourTable(Value):
    """The table of one protocol, `ipv4` or `ipv6`."""

    protocol: str
    entries: int
    limit: int
    overflows: int
    """The number of times since the machine's start that an entry could not be added."""


def neighbour_tables() -> list[NeighbourTable]:
    """Return the tables; none if they cannot be read. Unlike `/proc`, netlink shows them in containers too."""
    tables = []
    with suppress(OSError, ProtocolError):
        for body in netlink.dump(_RTM_GETNEIGHTBL, bytes(_HEAD_SIZE)):
            fields = netlink.attributes(body[_HEAD_SIZE:])
            has_statistics = len(fields.get(_NDTA_STATS, b"")) >= _OVERFLOWS.size
            if has_statistics and body[0] in _PROTOCOLS:
                (entries,) = _ENTRIES.unpack_from(fields[_NDTA_CONFIG])
                (limit,) = _LIMIT.unpack_from(fields[_NDTA_THRESH3])
                (overflows,) = _OVERFLOWS.unpack_from(fields[_NDTA_STATS])
                tables.append(NeighbourTable(_PROTOCOLS[body[0]], entries, limit, overflows))
    return tables


def larger_table_remedy(protocol: str, limit: int = 1024) -> str:
    """Return how to enlarge a table."""
    return f"on the host, not in a container: sysctl -w net.{protocol}.neigh.default.gc_thresh3={max(8192, 8 * limit)}"
