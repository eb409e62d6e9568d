"""Dial-backs by datagram: a peer connects to this node when a firewall blocks the other direction.

::

    caller ── datagram: ticket, mailbox or topics ──► callee
    caller ◄── new connection: ticket ──────────────── callee      from here on as if the caller had connected

This needs only working datagrams, and a caller whose mailbox the callee can reach. If neither side can
connect, a hub must relay.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from covey.discovery.relay.sockets import connect
from covey.discovery.relay.wire import encode
from covey.endpoint import parse_tcp
from covey.transports.lookup import lookup

DIAL_BACK_TIMEOUT = 2.0
"""Timeout in seconds, both for waiting for the connection and for making it."""


async def answer(
    caller: str, ticket: bytes, target: int, adopt: Callable[[socket.socket, int, str], None]
) -> None:
    """Connect to the mailbox of a caller, given its endpoint, and pass the connection to `adopt`."""
    address = parse_tcp(caller, for_bind=False)
    with suppress(OSError):
        async with asyncio.timeout(DIAL_BACK_TIMEOUT):
            sock = await connect((await lookup(address.host, address.port))[0], encode(ticket))
        adopt(sock, target, str(address))
