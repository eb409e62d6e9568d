"""Socket operations that hubs and their clients share."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

from covey.errors import CoveyError
from covey.system.descriptors import closing_on_error
from covey.system.sockets import connect_socket, open_socket, use_interface
from covey.transports.lookup import SocketAddress
from covey.util import timers
from covey.util.logs import get_logger

from .framing import HEAD_SIZE, NONCE_SIZE, UNKNOWN_NONCE, CallAnswer, content_size

_log = get_logger(__name__)
_MAX_UNREAD = 64
_READ_TIMEOUT = 5.0
"""The most new connections whose first message is awaited, and the seconds that each gets. Any host can open them, so
the oldest makes room. A real client sends at once, and the time allows for retransmissions."""


class Reception:
    """Reads the first message of each accepted, still unauthenticated connection.

    If too many are silent, the oldest is closed, so that non-members cannot keep members out.

    Args:
        handle: gets a connection and its first message. It owns the connection, unless it raises.
    """

    def __init__(self, handle: Callable[[socket.socket, bytes], Awaitable[None]]) -> None:
        self._handle = handle
        self._tasks: set[asyncio.Task[None]] = set()
        self._unread: dict[socket.socket, asyncio.Task[None]] = {}

    def accept(self, sock: socket.socket) -> None:
        """Take ownership of a connection."""
        task = asyncio.create_task(self._serve(sock), name="relay connection")
        self._tasks.add(task)
        task.add_done_callback(lambda done: self._finished(done, sock))

    async def _serve(self, sock: socket.socket) -> None:
        await self._handle(sock, await self.read(sock))

    async def read(self, sock: socket.socket) -> bytes:
        """Return the next message from an unauthenticated connection; for `handle`, whose task may be cancelled."""
        task = asyncio.current_task()
        assert task is not None
        if len(self._unread) >= _MAX_UNREAD:
            self._unread.pop(next(iter(self._unread))).cancel()
        self._unread[sock] = task
        try:
            async with timers.timeout(_READ_TIMEOUT):
                head = await read_exactly(sock, HEAD_SIZE)
                return head + await read_exactly(sock, content_size(head))
        finally:
            self._unread.pop(sock, None)

    def _finished(self, task: asyncio.Task[None], sock: socket.socket) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            sock.close()
        elif (error := task.exception()) is not None:
            sock.close()
            if not isinstance(error, OSError | EOFError | CoveyError):
                raise error
            _log.debug("a relay connection: %r", error)

    def close(self) -> None:
        """Close the connections that were not passed on yet."""
        for task in self._tasks:
            task.cancel()


async def connect(place: SocketAddress, first: bytes = b"", interface: str = "") -> socket.socket:
    """Return a connected, non-blocking socket on which `first` has been sent. Raises OSError if that fails.

    Args:
        interface: the interface to use, if the system allows that; empty to follow the routes.
    """
    family, address = place
    sock = open_socket(family, socket.SOCK_STREAM)
    with closing_on_error(sock):
        if interface:
            with suppress(OSError):  # Windows, BSD and Linux before 5.7 may refuse, and the routes may do.
                use_interface(sock, interface)
        await connect_socket(sock, address)
        if first:
            await asyncio.get_running_loop().sock_sendall(sock, first)
    return sock


async def send_request(
    sock: socket.socket, build: Callable[[bytes], bytes], nonce: bytes = UNKNOWN_NONCE
) -> int:
    """Send a request to a hub, and return its `CallAnswer`.

    Args:
        build: returns the request for a hub's nonce. It is called again if the hub states another one.

    Raises:
        EOFError, OSError: the connection ended.
    """
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(sock, build(nonce))
    (answer,) = await read_exactly(sock, 1)
    if answer == CallAnswer.WRONG_NONCE:
        await loop.sock_sendall(sock, build(await read_exactly(sock, NONCE_SIZE)))
        (answer,) = await read_exactly(sock, 1)
    return answer


async def read_exactly(sock: socket.socket, size: int) -> bytes:
    """Return the next `size` bytes. Raises EOFError or OSError if the connection ends before."""
    loop = asyncio.get_running_loop()
    data = b""
    while len(data) < size:
        more = await loop.sock_recv(sock, size - len(data))
        if not more:
            raise EOFError("the connection ended")
        data += more
    return data


async def first_connected[T](
    attempts: Sequence[Coroutine[Any, Any, tuple[socket.socket, T]]],
) -> tuple[socket.socket, T]:
    """Return the result of the first attempt that succeeds, and cancel the others; else raise the first one's error."""
    tasks = [asyncio.create_task(attempt) for attempt in attempts]
    pending = set(tasks)
    try:
        while pending:
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                if task.done() and task.exception() is None:
                    tasks.remove(task)
                    return task.result()
        return tasks[0].result()
    finally:
        for task in tasks:
            abandon(task)


def abandon[T](attempt: asyncio.Future[tuple[socket.socket, T]]) -> None:
    """Cancel an attempt to connect, and close its connection if it has made one."""

    def close(done: asyncio.Future[tuple[socket.socket, T]]) -> None:
        if not done.cancelled() and done.exception() is None:
            done.result()[0].close()

    attempt.add_done_callback(close)
    attempt.cancel()
