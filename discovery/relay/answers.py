"""Connections that peers make to this node because it called them, by datagram or through a hub."""

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from covey.errors import ProtocolError

from .framing import TICKET_SIZE, CallAnswer
from .sockets import Reception
from .wire import Unsealed, decode


class Answers(Reception):
    """Matches the ANSWER at the start of a connection to the mailbox with the call that waits for it."""

    def __init__(self) -> None:
        self._calls: dict[bytes, tuple[asyncio.Future[socket.socket], bool]] = {}
        super().__init__(self._handle_answer)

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

    async def _handle_answer(self, sock: socket.socket, message: bytes) -> None:
        ticket = decode(message, Unsealed())
        if not isinstance(ticket, bytes) or ticket not in self._calls or self._calls[ticket][0].done():
            raise ProtocolError("an answer that no call waits for")
        answered, confirm = self._calls[ticket]
        if confirm:
            sock.send(bytes((CallAnswer.JOINED,)))  # The send buffer is empty, so this does not block.
        answered.set_result(sock)
