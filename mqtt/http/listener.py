"""Serves HTTP and HTTPS on one port, and limits the resources of unauthenticated connections.

An unauthenticated connection gets a deadline, a header size limit, and one request. A handler lifts the deadline and
allows further requests with `HttpConnection.admit`; the header size limit applies to every request.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from typing import Any

from aiohttp import web
from aiohttp.http import HttpProcessingError

from covey.errors import as_resource_error
from covey.messaging.admission import HalfOpen
from covey.system.servers import Server, start_server
from covey.util.logs import get_logger

from ..sessions.admission import ClientAdmission
from ..tls_layer import HANDSHAKE_RECORD, TlsLayer

HEADER_TIMEOUT = 10.0
"""Seconds from the start of a connection to the end of its first headers."""
_RESPONSE_TIMEOUT = 60.0
_IDLE_TIMEOUT = 75.0
"""Seconds for which an authenticated connection waits for its next request."""
_SHUTDOWN_TIMEOUT = 0.2
MAX_HEADER_SIZE = 32 << 10
UNBUFFERED = {"X-Accel-Buffering": "no"}
"""The header of an event stream without which nginx, as a reverse proxy, delays events until its buffer is full."""

_log = get_logger(__name__)
# aiohttp logs a traceback for each malformed request, which would let anybody fill the log.
_log.addFilter(
    lambda record: not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | OSError))
)


class HttpListener:
    """Accepts connections for an application.

    Args:
        application: the routes.
        tls: the settings for clients that use HTTPS; None for plain HTTP only.
        admission: counts and reports failed connections together with those of MQTT; None to report nothing.
    """

    def __init__(
        self, application: web.Application, tls: ssl.SSLContext | None, admission: ClientAdmission | None
    ) -> None:
        self.tls = tls
        self.admission = admission
        self.half_open: HalfOpen[HttpConnection, HttpConnection] = HalfOpen()
        self._servers: list[Server] = []
        application.on_response_prepare.append(_keep_alive_if_admitted)
        self._runner = web.AppRunner(
            application,
            access_log=None,
            logger=_log,
            shutdown_timeout=_SHUTDOWN_TIMEOUT,
            keepalive_timeout=_IDLE_TIMEOUT,
            handler_cancellation=True,
            # The API inflates bodies itself, within its size limit.
            auto_decompress=False,
        )

    async def listen(self, host: str | Sequence[str] | None, port: int) -> int:
        """Listen on the given addresses, or on all; return the port number.

        Raises:
            ResourceError: the port is in use, or an address is not this machine's.
        """
        return (await self.start_server(host, port)).port

    async def start_server(self, host: str | Sequence[str] | None, port: int) -> Server:
        """Like `listen`, but return the server, which may be closed before the listener."""
        if self._runner.server is None:
            await self._runner.setup()
        make_handler = self._runner.server
        assert make_handler is not None
        with as_resource_error(f"TCP port {port}"):
            server = await start_server(lambda: HttpConnection(self, make_handler), host, port)
        self._servers.append(server)
        return server

    async def close(self) -> None:
        """Stop listening, and end all connections."""
        for server in self._servers:
            server.close()
        await self._runner.cleanup()
        for connection in list(self.half_open):
            connection.abort()


class HttpConnection(asyncio.Protocol):
    """Enforces the limits between a transport and aiohttp's protocol.

    Attributes:
        is_admitted: whether the limits are lifted.
        charge: called with the size of all further input; the connection is aborted if it returns False.
    """

    def __init__(self, listener: HttpListener, make_handler: Callable[[], asyncio.Protocol]) -> None:
        self.is_admitted = False
        self.charge: Callable[[int], bool] | None = None
        self._listener = listener
        self._make_handler = make_handler
        self._handler: asyncio.Protocol | None = None
        self._transport: Any = None
        self._address = ""
        self._head: bytes | None = b""
        """The current request so far; None once its headers are complete."""
        self._deadline: asyncio.TimerHandle

    @staticmethod
    def of(request: web.BaseRequest) -> HttpConnection | None:
        """Return the connection of a request, if it is open and came through an `HttpListener`."""
        protocol = request.transport.get_protocol() if request.transport is not None else None
        return protocol if isinstance(protocol, HttpConnection) else None

    def admit(self) -> None:
        """Lift the limits, because the client has authenticated or other limits apply."""
        self.is_admitted = True
        self._end_half_open()

    def expect_request(self) -> None:
        """Apply the header size limit again, because the previous request has been read completely."""
        self._head = b""

    def abort(self) -> None:
        """Close the connection at once."""
        self._end_half_open()
        self._transport.abort()

    def connection_made(self, transport: Any) -> None:
        """Start the deadline. This is called a second time if the client turns out to use TLS."""
        is_new = self._transport is None
        self._transport = transport
        if is_new:
            peer = transport.get_extra_info("peername")
            self._address = peer[0] if peer else ""
            self._deadline = asyncio.get_running_loop().call_later(HEADER_TIMEOUT, self._expire)
            if (evicted := self._listener.half_open.eviction_candidate()) is not None:
                evicted._refuse("too many connections have not sent a request yet")
            self._listener.half_open.add(self, self, self._address)

    def data_received(self, data: bytes) -> None:
        """Pass data on to aiohttp, within the limits."""
        if self._handler is None:
            # No HTTP request begins with this byte, so both protocols can share the port.
            if data[0] == HANDSHAKE_RECORD and not isinstance(self._transport, TlsLayer):
                self._start_tls(data)
                return
            self._handler = self._make_handler()
            self._handler.connection_made(self._transport)
        if self._head is not None:
            is_within_limit = self._check_head(self._head, data)
            if not is_within_limit:
                self._refuse(f"its headers have more than {MAX_HEADER_SIZE} bytes")
                return
        if self.charge is not None:
            has_room = self.charge(len(data))
            if not has_room:
                self._refuse("it sent too much before it authenticated")
                return
        self._handler.data_received(data)

    def eof_received(self) -> None:
        """Propagate EOF."""
        if self._handler is not None:
            self._handler.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Propagate the loss of the connection."""
        self._end_half_open()
        if self._handler is not None:
            self._handler.connection_lost(exc)

    def pause_writing(self) -> None:
        """Propagate backpressure."""
        if self._handler is not None:
            self._handler.pause_writing()

    def resume_writing(self) -> None:
        """Propagate the release of backpressure."""
        if self._handler is not None:
            self._handler.resume_writing()

    def _start_tls(self, data: bytes) -> None:
        context = self._listener.tls
        admission = self._listener.admission
        if context is None:
            self._refuse("it uses HTTPS, which needs --certificate here")
        elif admission is not None and not admission.admits(self._address):
            self.abort()
        else:
            transport = self._transport
            layer = TlsLayer(context, self, self._report)
            transport.set_protocol(layer)
            layer.connection_made(transport)
            layer.data_received(data)

    def _check_head(self, head: bytes, data: bytes) -> bool:
        """Look for the end of the headers; return whether they are within their limit."""
        head += data[: MAX_HEADER_SIZE - len(head)]
        if b"\r\n\r\n" not in head.lstrip():  # Empty lines before a request do not end its headers.
            self._head = head
            return len(head) < MAX_HEADER_SIZE
        self._head = None
        if not self.is_admitted:
            self._deadline.cancel()
            self._deadline = asyncio.get_running_loop().call_later(_RESPONSE_TIMEOUT, self.abort)
        return True

    def _expire(self) -> None:
        is_in_handshake = isinstance(self._transport, TlsLayer) and not self._transport.is_established
        if self._head or is_in_handshake:
            self._refuse(f"it did not finish its request within {HEADER_TIMEOUT:g} s")
        else:  # Browsers open spare connections, which is not worth a report.
            self._refuse("")

    def _refuse(self, reason: str) -> None:
        self._report(reason)
        self.abort()

    def _report(self, reason: str) -> None:
        if self._listener.admission is not None:
            self._listener.admission.failed(self._address, reason)

    def _end_half_open(self) -> None:
        self._deadline.cancel()
        self._listener.half_open.pop(self)


def admit(request: web.BaseRequest) -> None:
    """Lift the limits of a request's connection."""
    if (connection := HttpConnection.of(request)) is not None:
        connection.admit()


async def _keep_alive_if_admitted(request: web.Request, response: web.StreamResponse) -> None:
    connection = HttpConnection.of(request)
    if connection is None or isinstance(response, web.WebSocketResponse):
        return
    if not connection.is_admitted:
        response.force_close()
        response.headers["Connection"] = "close"
    elif request.content.is_eof():
        connection.expect_request()
