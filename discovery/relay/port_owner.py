"""Asks a mailbox whether it belongs to a given node (IDENTIFY in `docs/wire/relay.md`).

An open port proves no identity. Another node may have taken it over, or have the same private address and port.
Nor does it prove that the path carries full packets, which a padded query does.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from uuid import UUID

from covey import timers
from covey.endpoint import parse_tcp
from covey.errors import EndpointError
from covey.system.sockets import reset_on_close
from covey.transports.lookup import lookup

from .framing import MAGIC, member_digest
from .sockets import connect

_HEAD = MAGIC + b"\x08\x00\x08"
"""The header of IDENTIFY: kind 8, and a content length of 8 bytes for the digest of a uuid."""
_YES = b"\x01"
_NO = b"\x02"
_JUMBO_FRAME = 9000


async def has_other_owner(endpoint: str, uuid: UUID, timeout: float) -> bool:
    """Whether an endpoint is closed, or says that it is not that node's mailbox. A busy node says nothing."""
    try:
        address = parse_tcp(endpoint, for_bind=False)
        loop = asyncio.get_running_loop()
        async with timers.timeout(timeout):
            place = (await lookup(address.host, address.port))[0]
            with await connect(place, _HEAD + member_digest(uuid)) as sock:
                return await loop.sock_recv(sock, 1) == _NO
    except (OSError, EndpointError) as error:
        return isinstance(error, ConnectionRefusedError)


async def loses_full_packets(endpoint: str, uuid: UUID, timeout: float) -> bool:
    """Whether a mailbox answers a small query, but none that fills a packet. A busy node answers neither."""
    if await _is_answered(endpoint, uuid, timeout, fills_packet=True):
        return False
    if not await _is_answered(endpoint, uuid, timeout, fills_packet=False):
        return False
    # The node may just have become responsive again.
    return not await _is_answered(endpoint, uuid, timeout, fills_packet=True)


async def _is_answered(endpoint: str, uuid: UUID, timeout: float, *, fills_packet: bool) -> bool:
    """Send a query, and return whether anything comes back. The padding is never read, so that may be a reset."""
    query = _HEAD + member_digest(uuid)
    try:
        address = parse_tcp(endpoint, for_bind=False)
        loop = asyncio.get_running_loop()
        async with timers.timeout(timeout):
            with await connect((await lookup(address.host, address.port))[0]) as sock:
                reset_on_close(sock)  # The kernel would retransmit a lost packet for minutes.
                await loop.sock_sendall(sock, query.ljust(_segment_size(sock) if fills_packet else 0, b"\0"))
                await loop.sock_recv(sock, 1)
    except (OSError, EndpointError) as error:
        return isinstance(error, ConnectionError)
    return True


def _segment_size(sock: socket.socket) -> int:
    """Return the bytes that fill a packet of a connection, or more if the system does not tell."""
    with suppress(OSError, AttributeError):
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) or _JUMBO_FRAME
    return _JUMBO_FRAME


def answer_owner_query(sock: socket.socket, own: UUID) -> bool:
    """Answer and close a connection to this node's mailbox if it asks for the owner; return whether it did."""
    expected = _HEAD + member_digest(own)
    try:
        query = sock.recv(len(expected), socket.MSG_PEEK)
    except OSError:
        return False
    if len(query) < len(expected) or not query.startswith(_HEAD):
        return False
    with sock, suppress(OSError):
        query = sock.recv(len(expected))  # So far, it has only been peeked at.
        sock.send(_YES if query == expected else _NO)
    return True
