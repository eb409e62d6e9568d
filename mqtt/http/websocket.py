"""MQTT over WebSocket, as mqtt.js speaks it."""

import asyncio
from contextlib import suppress
from typing import Any
from weakref import proxy

from aiohttp import WSMsgType, web

from ..broker import Broker
from ..connection import ClientConnection
from .listener import HttpConnection

_SUBPROTOCOLS = ("mqtt", "mqttv3.1")
_MAX_PACKET_HEADER = 5
_MAX_BEFORE_CONNECT = 1 << 20
"""Maximum bytes accepted before authentication. A client may pipeline packets after CONNECT."""
_CLOSE_TIMEOUT = 1.0
"""Seconds that a client is given to read the remaining data, including the reason for closing."""


async def serve_websocket(request: web.Request, broker: Broker) -> web.StreamResponse:
    """Upgrade a request, and serve its client until the connection ends."""
    offered = [name.strip() for name in request.headers.get("Sec-WebSocket-Protocol", "mqtt").split(",")]
    if not set(offered) & set(_SUBPROTOCOLS):
        raise web.HTTPBadRequest(text="The WebSocket subprotocol must be mqtt.\n")
    socket = web.WebSocketResponse(
        protocols=_SUBPROTOCOLS,
        max_msg_size=broker.limits.largest + 2 * _MAX_PACKET_HEADER,
        compress=False,
        timeout=_CLOSE_TIMEOUT,
    )
    await socket.prepare(request)
    connection = ClientConnection(broker)
    transport = _WebSocketTransport(socket, request, connection)
    connection.connection_made(transport)
    received = 0

    def charge(size: int) -> bool:
        nonlocal received
        received += size
        if connection.is_authenticated:
            return True
        if received > _MAX_BEFORE_CONNECT:
            return False
        return broker.admission.charge(connection, size)

    if (http := HttpConnection.of(request)) is not None:
        # aiohttp buffers whole frames, so an unauthenticated client's bytes must be counted before that.
        http.charge = charge
        http.admit()
    sending = asyncio.create_task(transport.send(), name="MQTT over WebSocket")
    try:
        async for message in socket:
            if message.type is not WSMsgType.BINARY:
                break
            connection.data_received(message.data)
            if transport.is_closing():
                break
            transport.keep_paused()
    finally:
        connection.connection_lost(None)
        transport.close()
        with suppress(ConnectionError):
            await sending
    return socket


class _WebSocketTransport:
    """The part of an asyncio transport that `ClientConnection` uses, on a WebSocket."""

    def __init__(
        self, socket: web.WebSocketResponse, request: web.Request, connection: ClientConnection
    ) -> None:
        self._socket = socket
        self._address = request.remote or ""
        self._transport = request.transport
        self._connection: ClientConnection = proxy(connection)  # The connection refers to this object.
        self._queue: asyncio.Queue[bytes] = asyncio.Queue()
        self._queued_bytes = 0
        self._high_water = 0
        self._is_closing = False
        self._is_paused = False
        self._is_reading_paused = False
        self._owns_pause = False
        """Whether this object, rather than aiohttp, paused the TCP transport, and may therefore resume it."""

    async def send(self) -> None:
        """Send until the transport is closed."""
        while data := await self._queue.get():
            await self._socket.send_bytes(data)
            self._queued_bytes -= len(data)
            if self._is_paused and self._queued_bytes <= self._high_water // 4:
                self._is_paused = False
                self._connection.resume_writing()
        await self._socket.close()

    def keep_paused(self) -> None:
        """Pause reading again if aiohttp's own flow control has resumed it.

        Frames that have already arrived are still handled, because aiohttp discards them when the connection ends.
        """
        if self._is_reading_paused and self._transport is not None and self._transport.is_reading():
            self._transport.pause_reading()
            self._owns_pause = True

    def write(self, data: bytes) -> None:
        if not data or self._is_closing:  # Empty data would end `send`.
            return
        self._queue.put_nowait(data)
        self._queued_bytes += len(data)
        if self._queued_bytes > self._high_water and not self._is_paused:
            self._is_paused = True
            self._connection.pause_writing()

    def set_write_buffer_limits(self, high: int) -> None:
        self._high_water = high

    def get_write_buffer_size(self) -> int:
        return self._queued_bytes

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self._address, 0) if name == "peername" else default

    def pause_reading(self) -> None:
        self._is_reading_paused = True
        self.keep_paused()

    def resume_reading(self) -> None:
        self._is_reading_paused = False
        if self._owns_pause and self._transport is not None:
            self._owns_pause = False
            self._transport.resume_reading()

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            self.resume_reading()
            self._queue.put_nowait(b"")  # Empty data ends `send`, after what is queued.
            asyncio.get_running_loop().call_later(_CLOSE_TIMEOUT, self.abort)

    def abort(self) -> None:
        self.close()
        if self._transport is not None:
            self._transport.abort()
