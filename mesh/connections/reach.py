"""Checks that nodes discovered by datagram also accept connections, before they are reported as peers.

Firewalls and NATs often pass datagrams but block connections. The check is a TCP connection that is closed
immediately, so idle nodes stay unconnected. The other end accepts it without allocating any state
(`ports.py`).
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import NamedTuple
from uuid import UUID

from covey.discovery.sighting import Place
from covey.system.readers import socket_watcher
from covey.system.sockets import open_socket

_MAX_CONCURRENT = 64
"""Maximum concurrent checks, each of which needs a file descriptor; the rest are queued."""


class Check(NamedTuple):
    """The arguments of `MembershipHost.check_port`."""

    place: Place
    timeout: float
    owner: UUID | None
    report: Callable[[OSError | None], None]


class ReachChecks:
    """Runs the checks of one node."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._open: dict[socket.socket, asyncio.TimerHandle] = {}
        self._waiting: deque[Check] = deque()
        self._asking: set[asyncio.Task[None]] = set()

    def start(self, check: Check) -> None:
        """Start a check, or queue it."""
        if len(self._open) + len(self._asking) >= _MAX_CONCURRENT:
            self._waiting.append(check)
            return
        place = check.place
        is_ipv6 = ":" in place.host
        try:
            sock = open_socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
        except OSError as error:  # out of descriptors; the persistent connection keeps retrying
            self._loop.call_soon(check.report, error)
            return
        self._open[sock] = self._loop.call_later(check.timeout, self._done, check, sock)
        try:
            sock.connect((place.host, place.port, 0, place.index) if is_ipv6 else (place.host, place.port))
        except BlockingIOError:
            socket_watcher(self._loop).add_writer(sock.fileno(), self._done, check, sock)
        except OSError as error:
            self._loop.call_soon(self._done, check, sock, error)
        else:
            self._loop.call_soon(self._done, check, sock)

    def _done(self, check: Check, sock: socket.socket, error: OSError | None = None) -> None:
        if sock not in self._open:
            return
        error = error or _failure(sock)
        self._close(sock)
        if error is None and check.owner is not None:
            self._asking.add(
                task := asyncio.create_task(_ask_owner(check, check.owner), name="owner of a port")
            )
            task.add_done_callback(self._asked)
        else:
            check.report(error)
            self._start_waiting()

    def _asked(self, task: asyncio.Task[None]) -> None:
        self._asking.discard(task)
        self._start_waiting()

    def _start_waiting(self) -> None:
        while self._waiting and len(self._open) + len(self._asking) < _MAX_CONCURRENT:
            self.start(self._waiting.popleft())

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


async def _ask_owner(check: Check, owner: UUID) -> None:
    from .port_owner import has_other_owner

    is_taken = await has_other_owner(check.place.endpoint(check.place.port), owner, 2 * check.timeout)
    check.report(ConnectionRefusedError("another node has its port") if is_taken else None)


def _failure(sock: socket.socket) -> OSError | None:
    """Return why a socket is not connected; None if it is."""
    if number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        return OSError(number, os.strerror(number))
    try:
        sock.getpeername()
    except OSError:
        return TimeoutError()
    return None
