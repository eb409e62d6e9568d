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
from covey.unexpected import contained

DIAL_BACK_TIMEOUT = 2.0
"""Timeout in seconds, both for waiting for the connection and for making it."""
_MAX_ANSWERS = 64
"""Maximum number of reverse connections being made at the same time."""


class DialBacks:
    """Answers the requests that `Dialer` sends. `adopt` takes ownership of the connections made to callers."""

    def __init__(self, adopt: Callable[[socket.socket, int, str], None]) -> None:
        self._adopt = adopt
        self._answering: set[asyncio.Task[None]] = set()

    def answer(self, caller: str, ticket: bytes, target: int) -> None:
        """Connect to the mailbox of a caller, given its endpoint."""
        if len(self._answering) < _MAX_ANSWERS:
            task = asyncio.create_task(self._answer(caller, ticket, target), name=f"answer to {caller}")
            self._answering.add(task)
            task.add_done_callback(self._answering.discard)

    async def _answer(self, caller: str, ticket: bytes, target: int) -> None:
        address = parse_tcp(caller, for_bind=False)
        with contained("a reverse connection"), suppress(OSError):
            target_address = (await lookup(address.host, address.port))[0]
            async with asyncio.timeout(DIAL_BACK_TIMEOUT):
                sock = await connect(target_address)
                try:
                    await asyncio.get_running_loop().sock_sendall(sock, encode(ticket))
                except BaseException:
                    sock.close()
                    raise
            self._adopt(sock, target, str(address))

    def close(self) -> None:
        """Stop answering requests."""
        for task in self._answering:
            task.cancel()
