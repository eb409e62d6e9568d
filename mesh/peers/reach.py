"""Checks that nodes discovered by datagram also accept connections, before they are reported as peers.

Firewalls and NATs often pass datagrams but block connections. The check is a TCP connection that is closed
immediately, so idle nodes stay unconnected. The other end accepts it without allocating any state
(`links/ports.py`).
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Callable
from uuid import UUID

from covey.discovery.sighting import Place
from covey.system.readers import socket_watcher
from covey.system.sockets import open_socket
from covey.unexpected import contained

_MAX_CONCURRENT = 64
"""Maximum concurrent checks, each of which needs a file descriptor; the rest are queued."""
_CONNECT_TIMEOUT = 0.4
"""Connect timeout in seconds. After that, a persistent connection is attempted, possibly through a hub."""


class ReachChecks:
    """Runs the checks of one node.

    Args:
        report: called after each check with the node and the connection error, or None on success.
        asks_owner: whether an open port counts only if no other node claims it.
    """

    def __init__(self, report: Callable[[UUID, OSError | None], None], *, asks_owner: bool = False) -> None:
        self._asks_owner = asks_owner
        self._asking: set[asyncio.Task[None]] = set()
        self._report = report
        self._loop = asyncio.get_running_loop()
        self._open: dict[socket.socket, asyncio.TimerHandle] = {}
        self._waiting: deque[tuple[UUID, Place, int]] = deque()

    def check(self, uuid: UUID, place: Place, port: int) -> None:
        """Connect to a port of the host that sent a datagram."""
        if len(self._open) >= _MAX_CONCURRENT:
            self._waiting.append((uuid, place, port))
            return
        is_ipv6, endpoint = ":" in place.host, place.endpoint(port)
        try:
            sock = open_socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
        except OSError as error:  # out of descriptors; the persistent connection keeps retrying
            self._loop.call_soon(self._report, uuid, error)
            return
        self._open[sock] = self._loop.call_later(_CONNECT_TIMEOUT, self._done, (uuid, endpoint), sock)
        try:
            sock.connect((place.host, port, 0, place.index) if is_ipv6 else (place.host, port))
        except BlockingIOError:
            socket_watcher(self._loop).add_writer(sock.fileno(), self._done, (uuid, endpoint), sock)
        except OSError as error:
            self._loop.call_soon(self._done, (uuid, endpoint), sock, error)
        else:
            self._loop.call_soon(self._done, (uuid, endpoint), sock)

    def _done(self, node: tuple[UUID, str], sock: socket.socket, error: OSError | None = None) -> None:
        if sock not in self._open:
            return
        error = error or _failure(sock)
        self._close(sock)
        if error is None and self._asks_owner:
            self._asking.add(task := asyncio.create_task(self._ask_owner(*node), name="owner of a port"))
            task.add_done_callback(self._asking.discard)
        else:
            with contained("the check of a new peer"):
                self._report(node[0], error)
        if self._waiting:
            self.check(*self._waiting.popleft())

    async def _ask_owner(self, uuid: UUID, endpoint: str) -> None:
        from .port_owner import has_other_owner

        with contained("the check of a new peer"):
            is_taken = await has_other_owner(endpoint, uuid, 2 * _CONNECT_TIMEOUT)
            self._report(uuid, ConnectionRefusedError("another node has its port") if is_taken else None)

    def _close(self, sock: socket.socket) -> None:
        self._open.pop(sock).cancel()
        socket_watcher(self._loop).remove_writer(sock.fileno())
        sock.close()

    def close(self) -> None:
        """Stop all checks."""
        self._waiting.clear()
        for task in self._asking:
            task.cancel()
        for sock in list(self._open):
            self._close(sock)


def _failure(sock: socket.socket) -> OSError | None:
    """Return why a socket is not connected; None if it is."""
    if number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        return OSError(number, os.strerror(number))
    try:
        sock.getpeername()
    except OSError:
        return TimeoutError()
    return None
