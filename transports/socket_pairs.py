"""`socketpair://`: connections between the event loops of one process, which carry `inproc://` for pyzmq.

Each connection is a pair of Unix sockets, and listeners are found in a dictionary. The kernel knows no address for
either, so no other process can connect to a listener or take its name.
"""

import errno
import os
import socket
from collections import deque
from contextlib import nullcontext
from typing import Final, cast

from covey.errors import as_resource_error
from covey.system.descriptors import closing_on_error, create_socket_pair
from covey.util.forked import close_in_children
from covey.util.native import native

from .ipc import IpcTransport
from .transport import ListeningSocket, StreamOptions

SCHEME: Final = "socketpair://"

_listeners: dict[str, _PairListener] = {}


class SocketPairTransport(IpcTransport):
    """Implements `StreamTransport` for `socketpair://`."""

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        """Return the endpoint unchanged, because any name is valid."""
        return endpoint

    async def listen(self, endpoint: str, options: StreamOptions) -> list[ListeningSocket]:
        """Take the name."""
        with as_resource_error(endpoint):
            listener = _PairListener(endpoint)
        return [ListeningSocket(cast("socket.socket", listener), endpoint)]

    async def dial(self, endpoint: str, options: StreamOptions) -> socket.socket:
        """Create a pair, and pass one end to the listener."""
        listener = _listeners.get(endpoint)
        if listener is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "no socket is bound to this name")
        ours, theirs = create_socket_pair()
        with closing_on_error(ours), closing_on_error(theirs):
            self.prepare(ours, options)
            listener.put(theirs)
        return ours

    def peer_address(self, sock: socket.socket) -> str:
        """Return an empty string, because the peer has no address."""
        return ""


class _PairListener:
    """Acts as a listening socket: its descriptor has one byte to read for each connection that waits."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._process = os.getpid()
        self._lock = native("_thread", "allocate_lock")()
        self._waiting: deque[socket.socket] = deque()
        self._reader, self._writer = create_socket_pair()
        if _listeners.setdefault(endpoint, self) is not self:
            self.close()
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))

    def put(self, sock: socket.socket) -> None:
        """Queue a connection, from any thread. Raises OSError if the listener is closed or has too many waiting."""
        close_in_children(sock)
        with self._lock:
            self._writer.send(b"\0")
            self._waiting.append(sock)

    def fileno(self) -> int:
        return self._reader.fileno()

    def accept(self) -> tuple[socket.socket, str]:
        with self._lock:
            self._reader.recv(1)
            return self._waiting.popleft(), ""

    def close(self) -> None:
        if _listeners.get(self._endpoint) is self:
            del _listeners[self._endpoint]
        # In a forked child, the lock may be held by a thread that exists only in the parent.
        with self._lock if os.getpid() == self._process else nullcontext():
            self._writer.close()
            self._reader.close()
            while self._waiting:
                self._waiting.popleft().close()
