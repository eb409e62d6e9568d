"""Asks a mailbox whether it belongs to a given node (IDENTIFY in `docs/internals/wire/relay.md`).

An open port proves no identity. Another node may have taken it over, or have the same private address and port.
Nor does it prove that the path carries full packets, which a padded query does.
"""

import asyncio
import socket
from contextlib import suppress
from uuid import UUID

from covey.endpoint import parse_tcp
from covey.errors import EndpointError
from covey.system.descriptors import closing_on_error
from covey.system.sockets import reset_on_close
from covey.transports.lookup import lookup
from covey.util import timers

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
    """Whether a mailbox answers a small query, but not an earlier one that fills a packet.

    A busy node cannot cause that, because it answers the waiting queries in order whenever it has time.
    """
    query = _HEAD + member_digest(uuid)
    try:
        with await _send(endpoint, query, timeout, fills_packet=True) as full:
            if await _is_answered(full, timeout):
                return False
            with await _send(endpoint, query, timeout, fills_packet=False) as small:
                if not await _is_answered(small, timeout):
                    return False
            return not await _is_answered(full, timeout)
    except OSError, EndpointError:
        return False  # A port that accepts no connection shows nothing about packet sizes.


async def _send(endpoint: str, query: bytes, timeout: float, *, fills_packet: bool) -> socket.socket:
    """Return a new connection on which a query has been sent."""
    address = parse_tcp(endpoint, for_bind=False)
    async with timers.timeout(timeout):
        sock = await connect((await lookup(address.host, address.port))[0])
        with closing_on_error(sock):
            reset_on_close(sock)  # The kernel would retransmit a lost packet for minutes.
            size = _segment_size(sock) if fills_packet else len(query)
            await asyncio.get_running_loop().sock_sendall(sock, query.ljust(size, b"\0"))
    return sock


async def _is_answered(sock: socket.socket, timeout: float) -> bool:
    """Whether anything comes back in time. The padding is never read, so the answer may be a reset."""
    try:
        async with timers.timeout(timeout):
            await asyncio.get_running_loop().sock_recv(sock, 1)
    except OSError as error:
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
