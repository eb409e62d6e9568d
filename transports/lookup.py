"""Resolves host names without blocking the event loop or its thread pool.

asyncio looks names up in its default thread pool, which also reads files, and waits for that pool when the
program exits. With an unresponsive name server, that takes ten seconds or more per name. So lookups have
their own threads: at most `MAX_THREADS`, and one per name. Nothing waits for a cancelled lookup.
"""

import asyncio
import os
import socket
from collections import deque
from functools import partial

from covey.system.interface_lookup import zone_number
from covey.util.native import native, start_thread

MAX_THREADS = 64
"""Maximum number of concurrent lookups. Further names are queued, except `localhost`."""

SocketAddress = tuple[socket.AddressFamily, tuple[object, ...]]
"""An address family, and an address for `connect`."""
_Query = tuple[str, int, int, int]
_Waiter = tuple[asyncio.AbstractEventLoop, asyncio.Future[list[SocketAddress]]]


def zoned_host(address: SocketAddress) -> str:
    """Return the host of an address, with its zone if it has one."""
    host, _, *scope = address[1]
    if scope and scope[1] and "%" not in str(host):
        return f"{host}%{scope[1]}"
    return str(host)


async def lookup(
    host: str, port: int, *, family: int = socket.AF_UNSPEC, kind: int = socket.SOCK_STREAM
) -> list[SocketAddress]:
    """Return the addresses of a host, in the resolver's order. A numeric address is returned immediately.

    Cancel: at any time; the thread ends when the resolver answers.

    Args:
        host: name or numeric address; a link-local one with its zone.
        port: the port to put in the addresses.
        family: AF_INET or AF_INET6 for addresses of that family only.
        kind: type of the socket to be connected.

    Raises:
        OSError: the name is unknown or malformed, or no server answered.
    """
    numeric = numeric_family(host)
    if numeric is socket.AF_INET:
        return [(numeric, (host, port))]
    if numeric is socket.AF_INET6:
        address, _, zone = host.partition("%")
        return [(numeric, (address, port, 0, zone_number(zone) if zone else 0))]
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[list[SocketAddress]] = loop.create_future()
    _lookups.submit((host, port, int(family), int(kind)), (loop, answer))
    return await answer


def numeric_family(host: str) -> socket.AddressFamily | None:
    """Return the family of a numeric address, or None for a name."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.inet_pton(family, host.partition("%")[0])
    except OSError, ValueError:
        return None
    return family


class _Lookups:
    """This process's lookups, both running and queued."""

    def __init__(self) -> None:
        self._lock = native("_thread", "allocate_lock")()
        self._waiters: dict[_Query, list[_Waiter]] = {}
        self._queue: deque[_Query] = deque()
        self._threads = 0

    def submit(self, query: _Query, waiter: _Waiter) -> None:
        """Register a waiter, sharing any lookup of the same name that is in progress."""
        with self._lock:
            if query in self._waiters:
                self._waiters[query].append(waiter)
                return
            self._waiters[query] = [waiter]
            if self._threads >= MAX_THREADS and query[0] != "localhost":
                self._queue.append(query)
                return
            self._threads += 1
        start_thread(partial(self._work, query), "covey lookup")

    def _work(self, query: _Query | None) -> None:
        """Resolve a query, then any others that are queued."""
        while query is not None:
            answer = _resolve(*query)
            with self._lock:
                waiters = self._waiters.pop(query)
                query = self._next()
            for loop, future in waiters:
                try:
                    loop.call_soon_threadsafe(_set_result, future, answer)
                except RuntimeError:
                    continue  # That loop has since been closed.

    def _next(self) -> _Query | None:
        """Return the next query that still has waiters. If there is none, the thread exits."""
        while self._queue:
            query = self._queue.popleft()
            if any(not future.done() for _, future in self._waiters[query]):
                return query
            del self._waiters[query]
        self._threads -= 1
        return None


def _resolve(host: str, port: int, family: int, kind: int) -> list[SocketAddress] | OSError:
    try:
        found = native("socket", "getaddrinfo")(host, port, family=family, type=kind)
    except OSError as error:
        return error
    except UnicodeError:  # A label is empty, or has more than 63 characters.
        return socket.gaierror(socket.EAI_NONAME, "not a valid host name")
    return [(address_family, address) for address_family, _, _, _, address in found]


def _set_result(future: asyncio.Future[list[SocketAddress]], answer: list[SocketAddress] | OSError) -> None:
    if future.done():
        return
    if isinstance(answer, OSError):
        # A new object for each waiter, because each adds its traceback.
        future.set_exception(type(answer)(*answer.args))
    else:
        future.set_result(answer)


_lookups = _Lookups()


def _reset_after_fork() -> None:
    """Start afresh after a fork, because the child does not inherit the lookup threads."""
    global _lookups
    _lookups = _Lookups()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
