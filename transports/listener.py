"""Accepts connections at an endpoint."""

import socket
from collections.abc import Callable

from covey.system.acceptor import Acceptor
from covey.system.threads import to_thread

from .transport import ListeningSocket


class Listener:
    """Accepts on one listening socket until closed.

    Args:
        listening: the socket, which the listener closes when it is closed.
        accepted: called with each new, non-blocking socket; returns False if it refuses the connection.
        failed: called with the error when accepting fails.
    """

    def __init__(
        self,
        listening: ListeningSocket,
        accepted: Callable[[socket.socket], bool],
        failed: Callable[[OSError], None],
    ) -> None:
        self.endpoint = listening.endpoint
        self._listening = listening
        self._acceptor = Acceptor(listening.sock, lambda sock, _address: accepted(sock), failed)

    async def close(self) -> None:
        """Stop accepting and release the address. This suspends only to remove a socket file."""
        self._acceptor.stop()
        self._listening.sock.close()
        if self._listening.cleanup is not None:
            await to_thread(self._listening.cleanup)
