"""Lists the listening TCP ports on Linux by sock_diag(7), without connecting to them."""

import socket
from struct import Struct

from . import netlink

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_LISTEN = 10
_REQUEST = Struct("=BB2xI48x")
"""`inet_diag_req_v2`: family, protocol, and a mask of states."""
_RESPONSE = Struct("!4xH2x16s")
"""The start of `inet_diag_msg`: the local port and address."""
_RESPONSE_SIZE = 72
_INET_DIAG_SKV6ONLY = 11
_IPV4_MAPPED = bytes(10) + b"\xff\xff"


def listening_addresses() -> dict[int, set[str]]:
    """Return the listening addresses by TCP port. A dual-stack socket on `::` is also listed as `0.0.0.0`.

    A kernel without sock_diag raises OSError, or reports no ports at all.
    """
    ports: dict[int, set[str]] = {}
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _LISTEN)
        for body in netlink.dump(_SOCK_DIAG_BY_FAMILY, request, _NETLINK_SOCK_DIAG):
            port, packed = _RESPONSE.unpack_from(body)
            packed = packed[:size].removeprefix(_IPV4_MAPPED)
            address = socket.inet_ntop(socket.AF_INET if len(packed) == 4 else socket.AF_INET6, packed)
            ports.setdefault(port, set()).add(address)
            if address == "::":
                fields = netlink.attributes(body[_RESPONSE_SIZE:])
                is_dual_stack = fields.get(_INET_DIAG_SKV6ONLY) != b"\1"
                if is_dual_stack:
                    ports[port].add("0.0.0.0")
    return ports
