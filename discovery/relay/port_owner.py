"""Asks a mailbox whether it belongs to a given node (IDENTIFY in `docs/wire/relay.md`).

An open port proves no identity. Another node may have taken it over, or have the same private address and port.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from uuid import UUID

from covey import timers
from covey.endpoint import parse_tcp
from covey.errors import EndpointError
from covey.transports.lookup import lookup

from .framing import MAGIC, member_digest
from .sockets import connect

_HEAD = MAGIC + b"\x08\x00\x08"
"""The header of IDENTIFY: kind 8, and a content length of 8 bytes for the digest of a uuid."""
_YES = b"\x01"
_NO = b"\x02"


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
