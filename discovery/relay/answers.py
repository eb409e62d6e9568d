"""Connections that peers make to this node because it called them, by datagram or through a hub."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from covey.errors import ProtocolError

from .sockets import Reception
from .wire import TICKET_SIZE, CallAnswer, Unsealed, decode


class Answers:
    """Matches the ANSWER at the start of a connection to the mailbox with the call that waits for it."""

    def __init__(self) -> None:
        self._calls: dict[bytes, tuple[asyncio.Future[socket.socket], bool]] = {}
        self._reception = Reception(self._handle_answer)

    @contextmanager
    def expect(self, *, confirm: bool) -> Iterator[tuple[bytes, asyncio.Future[socket.socket]]]:
        """Yield a new ticket, and a future for the connection that presents it. An exception closes that connection.

        Args:
            confirm: whether the callee waits for JOINED, as it does when a hub notified it.
        """
        ticket = os.urandom(TICKET_SIZE)
        answered: asyncio.Future[socket.socket] = asyncio.get_running_loop().create_future()
        self._calls[ticket] = answered, confirm
        try:
            yield ticket, answered
        except BaseException:
            if answered.done() and not answered.cancelled():
                answered.result().close()
            raise
        finally:
            del self._calls[ticket]

    def accept(self, sock: socket.socket) -> None:
        """Take a connection to the mailbox that begins like a relay message."""
        self._reception.accept(sock)

    async def _handle_answer(self, sock: socket.socket, message: bytes) -> None:
        ticket = decode(message, Unsealed())
        answered, confirm = (
            self._calls.get(ticket, (None, False)) if isinstance(ticket, bytes) else (None, False)
        )
        if answered is None or answered.done():
            raise ProtocolError("an answer that no call waits for")
        if confirm:
            sock.send(bytes((CallAnswer.JOINED,)))  # The send buffer is empty, so this does not block.
        answered.set_result(sock)

    def close(self) -> None:
        """Close the connections whose answer has not arrived."""
        self._reception.close()
