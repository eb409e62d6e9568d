"""Lists the listening TCP ports on Linux, without connecting to them."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from struct import Struct

from . import netlink

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY = 4, 20
_LISTEN = 10
_REQUEST = Struct("=BB2xI48x")
"""`inet_diag_req_v2`: family, protocol, and a mask of states."""
_RESPONSE = Struct("!4xH2x16s")
"""The start of `inet_diag_msg`: the local port and address."""
_TABLES = ("/proc/net/tcp", "/proc/net/tcp6")


def listening_addresses() -> dict[int, set[str]]:
    """Return the addresses at which each TCP port listens. Raises OSError if that is unavailable."""
    sockets: list[tuple[int, bytes]] = []
    with suppress(OSError):
        sockets = list(from_netlink())
    ports: dict[int, set[str]] = {}
    for port, address in sockets or from_proc():
        ports.setdefault(port, set()).add(_text(address))
    return ports


def from_netlink() -> Iterator[tuple[int, bytes]]:
    """Yield the port and packed address of each listening socket; nothing if the kernel lacks sock_diag(7)."""
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _LISTEN)
        for body in netlink.dump(_SOCK_DIAG_BY_FAMILY, request, _NETLINK_SOCK_DIAG):
            port, address = _RESPONSE.unpack_from(body)
            yield port, address[:size]


def from_proc() -> Iterator[tuple[int, bytes]]:
    """Like `from_netlink`, but read /proc. This takes milliseconds, because the kernel scans all connections."""
    for table in _TABLES if os.path.exists(_TABLES[1]) else _TABLES[:1]:
        with open(table, "rb") as lines:
            next(lines, None)
            for line in lines:
                _, local, _, state, _ = line.split(None, 4)
                if int(state, 16) == _LISTEN:
                    digits, _, port = local.partition(b":")
                    words = (int(digits[at : at + 8], 16) for at in range(0, len(digits), 8))
                    yield int(port, 16), b"".join(word.to_bytes(4, sys.byteorder) for word in words)


def _text(address: bytes) -> str:
    address = address.removeprefix(bytes(10) + b"\xff\xff")  # An IPv4 address in an IPv6 socket.
    return socket.inet_ntop(socket.AF_INET if len(address) == 4 else socket.AF_INET6, address)
