"""Reads which TCP ports listen on Linux, without connecting to them."""

from __future__ import annotations

import os
import socket
import sys

_TABLES = ("/proc/net/tcp", "/proc/net/tcp6")
_LISTEN = b"0A"


def listening_addresses() -> dict[int, set[str]]:
    """Return the addresses at which each TCP port listens. Raises OSError if /proc cannot be read."""
    ports: dict[int, set[str]] = {}
    for table in _TABLES if os.path.exists(_TABLES[1]) else _TABLES[:1]:
        with open(table, "rb") as lines:
            next(lines, None)
            for line in lines:
                _, local, _, state, _ = line.split(None, 4)
                if state != _LISTEN:  # The kernel lists these first; a busy server has many thousand others.
                    break
                address, _, port = local.partition(b":")
                ports.setdefault(int(port, 16), set()).add(_address(address))
    return ports


def _address(digits: bytes) -> str:
    """Decode an address, which the kernel prints as 32-bit words in host order."""
    packed = b"".join(
        int(digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(digits), 8)
    )
    if len(packed) == 4:
        return socket.inet_ntoa(packed)
    text = socket.inet_ntop(socket.AF_INET6, packed)
    return text.removeprefix("::ffff:") if "." in text else text
