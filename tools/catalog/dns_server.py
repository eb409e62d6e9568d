"""Serves a zone over UDP and TCP, with the admission limits of covey's other listeners.

A message without a cached response counts like a failed handshake. Cached responses are never refused, so a flood with
the forged address of a load balancer cannot lock it out.
"""

import asyncio
import errno
import socket
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

from covey.endpoint import TcpAddress
from covey.errors import ResourceError
from covey.mesh.catalog.catalog import Catalog
from covey.mesh.catalog.wire import is_loopback
from covey.messaging.admission import GLOBAL_BURST, Admission, HalfOpen
from covey.system.datagrams import answer_datagram, report_destinations
from covey.system.descriptors import closing_on_error
from covey.system.readers import socket_watcher
from covey.system.servers import start_server, streams
from covey.system.sockets import open_socket
from covey.tools.listening import OpenPort, listening
from covey.util import timers
from covey.util.logs import get_logger
from covey.util.unexpected import contained, keep_running, stop_task

from .dns_query import MAX_QUERY
from .dns_zone import Zone

_log = get_logger(__name__)
QUERY_TIMEOUT = 10.0
"""Timeout in seconds for a TCP client to send its next query and read the response."""
RATE = 100.0
"""Uncached queries per second, per source. This is above the handshake rate, as a resolver serves many clients."""
_NAME_CHECK_INTERVAL = 1.0
"""Seconds between searches for names that collide, while the catalog changes."""
_IN_USE = (
    "in use by another program",
    "the likely causes are systemd-resolved, which has port 53, and another agent; choose a free port, and"
    " `covey doctor --dns PORT` shows how to send queries there",
)


class DnsServer:
    """Answers queries for the duration of an `async with serving(...)` block.

    Args:
        places: where to listen; the host `*` means all addresses.

    Attributes:
        counters: answered queries, malformed messages, and queries and connections that exceeded a limit.
    """

    _zone: Zone

    def __init__(self, places: Sequence[TcpAddress], domain: str, *, timeout: float = QUERY_TIMEOUT) -> None:
        self.domain = domain
        self.counters = {"dns_queries": 0, "dns_malformed": 0, "dns_refused": 0}
        self._places = tuple(dict.fromkeys(places))
        self._timeout = timeout
        self._contained = contained("a DNS query")
        self._admission = Admission(burst=GLOBAL_BURST, rate=RATE)
        self._sockets = ExitStack()
        self._connections: HalfOpen[asyncio.StreamWriter, asyncio.StreamWriter] = HalfOpen()
        self._tasks: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def serving(
        self, catalog: Catalog, interfaces: Sequence[str] = ()
    ) -> AsyncIterator[list[TcpAddress]]:
        """Listen, and yield the addresses with their actual ports. `interfaces` restricts the host `*`.

        Raises:
            ResourceError: the port is in use, or the address is not this machine's.
        """
        self._zone = Zone(catalog, self.domain)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._close)
            places = []
            for place in self._places:
                if place.host == "*":
                    port = await stack.enter_async_context(listening(self._listen, interfaces, place.port))
                else:
                    port = (await self._listen(place.host, place.port)).port
                places.append(TcpAddress(place.host, port))
            checking = keep_running("the names in DNS", lambda: self._check_names(catalog))
            stack.push_async_callback(stop_task, asyncio.create_task(checking, name="the names in DNS"))
            yield places

    async def _check_names(self, catalog: Catalog) -> None:
        version = None
        while True:
            if version != catalog.version:
                version = catalog.version
                self._zone.warn_of_shadowed_ports()
                catalog.warn_of_shared_names()
            await asyncio.sleep(_NAME_CHECK_INTERVAL)

    async def _listen(self, host: str | None, port: int) -> OpenPort:
        try:
            with ExitStack() as opened:
                server = await start_server(streams(self._accept, MAX_QUERY), host, port)
                opened.callback(server.close)
                for stream in server.sockets:
                    opened.callback(_Datagrams(self, _udp_socket(stream.family, stream.getsockname())).close)
                sockets = self._sockets.enter_context(opened.pop_all())
        except OSError as error:
            raise ResourceError.of(f"DNS port {port}", error, {errno.EADDRINUSE: _IN_USE}) from error
        return OpenPort.closed_by(server.port, sockets.close)

    async def _close(self) -> None:
        self._sockets.close()
        for writer in list(self._connections):
            writer.transport.abort()
        await asyncio.gather(*self._tasks, asyncio.sleep(0), return_exceptions=True)

    def respond(self, query: bytes, source: str, *, is_datagram: bool) -> bytes | None:
        """Return the response to a message; None if it is dropped."""
        with self._contained:
            response = self._zone.respond(
                query, is_datagram=is_datagram, source=source, admit=lambda: self._admit(source)
            )
            if response:
                self.counters["dns_queries"] += 1
                return response
            self._count_dropped("malformed" if response is None else "refused", source)
        return None

    def _admit(self, source: str) -> bool:
        if is_loopback(source):
            return True  # Local programs share this address, so one of them could lock out all others.
        now = time.monotonic()
        is_admitted = self._admission.admits(source, now)
        if is_admitted:
            self._admission.failed(source, now)
        return is_admitted

    def _count_dropped(self, reason: str, source: str) -> None:
        count = self.counters[f"dns_{reason}"] + 1
        self.counters[f"dns_{reason}"] = count
        if count.bit_count() == 1:  # Only at powers of two, so that nobody can fill the log.
            why = "exceeded the rate limit" if reason == "refused" else "was malformed"
            _log.warning("dropped a DNS message from %s that %s; %d so far", source, why, count)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if (evicted := self._connections.eviction_candidate()) is not None:
            self.counters["dns_refused"] += 1
            self._connections.pop(evicted)
            evicted.transport.abort()
        peer = writer.get_extra_info("peername")
        source = peer[0] if peer else "::"
        self._connections.add(writer, writer, source)
        task = asyncio.create_task(self._serve(reader, writer, source), name="a DNS connection")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: str) -> None:
        writer.transport.set_write_buffer_limits(0)  # Each response is sent before the next query is read.
        try:
            with suppress(OSError):  # This includes the timeout.
                while await self._answer(reader, writer, source):
                    pass
        finally:
            self._connections.pop(writer)
            writer.transport.abort()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: str) -> bool:
        """Answer one query; return whether to wait for another."""
        async with timers.timeout(self._timeout):
            size = None
            try:
                size = int.from_bytes(await reader.readexactly(2))
                query = await reader.readexactly(size) if size <= MAX_QUERY else b""
            except asyncio.IncompleteReadError as end:
                if size is not None or end.partial:
                    self._count_dropped("malformed", source)
                return False
            if (response := self.respond(query, source, is_datagram=False)) is None:
                return False
            writer.write(len(response).to_bytes(2) + response)
            await writer.drain()
        await asyncio.sleep(0)  # A client that pipelines its queries must not starve the node.
        return True


def _udp_socket(family: int, address: tuple[Any, ...]) -> socket.socket:
    sock = open_socket(family, socket.SOCK_DGRAM)
    with closing_on_error(sock):
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        report_destinations(sock)
        sock.bind(address)
    return sock


class _Datagrams:
    """Answers the queries at a UDP socket, which it closes.

    asyncio's transport for Windows would stop reading after a response to a client that has closed its port.
    """

    def __init__(self, server: DnsServer, sock: socket.socket) -> None:
        self._server = server
        self._sock = sock
        self._watcher = socket_watcher(asyncio.get_running_loop())
        self._watcher.add_reader(sock.fileno(), self._answer)

    def close(self) -> None:
        self._watcher.remove_reader(self._sock.fileno())
        self._sock.close()

    def _answer(self) -> None:
        with suppress(OSError):  # If the socket is full, the client retries.
            answer_datagram(self._sock, partial(self._server.respond, is_datagram=True))
