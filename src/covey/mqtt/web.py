"""MQTT over WebSocket at `/mqtt`, and topics and services by plain HTTP, for web pages and shells."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import msgspec
from aiohttp import WSMsgType, web

from covey.errors import CallFailed, CoveyError, MessageTooLarge, NoService, PermissionDenied
from covey.mesh.topics.json_values import to_payload, value_payload
from covey.mesh.topics.values import Encoding, text_encoding

from .access import Guest
from .connection import ClientConnection
from .packets import BAD_PASSWORD, NOT_AUTHORIZED, QUOTA, TOO_LARGE, PacketRefused

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.message import TopicMessage

    from .broker import Broker

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
_TYPES = {"text": "text/plain; charset=utf-8", "json": "application/json"}
_FORM = "application/x-www-form-urlencoded"
"""The type that `curl -d` states, whatever it sends."""
_MOST_STREAMS = 100
"""Requests that follow topics at a time."""
_NAME = "covey"
_STATUS = {NOT_AUTHORIZED: 403, TOO_LARGE: 413, QUOTA: 507}


class _WebSocketTransport:
    """The part of an asyncio transport that `ClientConnection` uses, on a WebSocket."""

    def __init__(self, socket: web.WebSocketResponse, address: str, connection: ClientConnection) -> None:
        self._socket = socket
        self._address = address
        self._connection = connection
        self._waiting: asyncio.Queue[bytes] = asyncio.Queue()
        self._octets = 0
        self._limit = 0
        self._may_read = asyncio.Event()
        self._may_read.set()
        self._is_closing = False

    def set_write_buffer_limits(self, high: int) -> None:
        self._limit = high

    def get_extra_info(self, _name: str) -> tuple[str, int]:
        return self._address, 0

    def write(self, data: bytes) -> None:
        self._waiting.put_nowait(data)
        self._octets += len(data)
        if self._octets > self._limit:
            self._connection.pause_writing()

    async def send(self) -> None:
        """Send until closed."""
        while data := await self._waiting.get():
            await self._socket.send_bytes(data)
            self._octets -= len(data)
            if self._octets <= self._limit // 4:
                self._connection.resume_writing()
        await self._socket.close()

    def pause_reading(self) -> None:
        self._may_read.clear()

    def resume_reading(self) -> None:
        self._may_read.set()

    async def may_read(self) -> None:
        """Wait while reading is paused."""
        await self._may_read.wait()

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._may_read.set()
            self._waiting.put_nowait(b"")

    abort = close


class WebApi:
    """Routes for an aiohttp application.

    Args:
        node: the member of the mesh; running.
        broker: of the node.
        origins: other sites whose pages may connect, such as `https://dash.example.org`.
    """

    def __init__(self, node: Node, broker: Broker, origins: tuple[str, ...] = ()) -> None:
        self._node = node
        self._broker = broker
        self._origins = frozenset(one.rstrip("/").lower() for one in origins)
        self._streams = 0

    def add_to(self, application: web.Application) -> None:
        """Add the routes `/mqtt`, `/topics/TOPIC` and `/services/NAME`."""
        routes = application.router
        routes.add_get("/mqtt", self._guarded(self._speak_mqtt))
        routes.add_put("/topics/{topic:.*}", self._for_guests(self._publish))
        routes.add_post("/topics/{topic:.*}", self._for_guests(self._publish))
        routes.add_get("/topics/{topic:.*}", self._for_guests(self._read))
        routes.add_delete("/topics/{topic:.*}", self._for_guests(self._forget))
        routes.add_post("/services/{name:.+}", self._for_guests(self._call))
        for path in ("/topics/{topic:.*}", "/services/{name:.+}"):
            routes.add_options(path, self._guarded(_permit))
        application.on_response_prepare.append(self._tell_origin)

    async def _tell_origin(self, request: web.Request, response: web.StreamResponse) -> None:
        """Let the browser give a permitted page the answer."""
        origin = request.headers.get("Origin", "")
        if origin.lower() in self._origins:
            response.headers.update({"Access-Control-Allow-Origin": origin, "Vary": "Origin"})

    def _for_guests(self, handler: Callable[[web.Request, Guest], Awaitable[web.StreamResponse]]) -> Handler:
        """Refuse clients without a password, too."""

        async def for_guests(request: web.Request) -> web.StreamResponse:
            guest = self._guest(request)
            async with self._broker.while_admitted(guest):
                return await handler(request, guest)

        return self._guarded(for_guests)

    def _guarded(self, handler: Handler) -> Handler:
        """Refuse pages of other sites, which browsers let connect to any address."""

        async def guarded(request: web.Request) -> web.StreamResponse:
            if self._is_foreign(request):
                raise web.HTTPForbidden(text="Pages of other sites may not connect; see --allow-origin.\n")
            try:
                return await handler(request)
            except PacketRefused as error:
                if request.writer.output_size and request.transport is not None:
                    request.transport.close()  # A stream has begun, so no other response can follow.
                return web.Response(status=_STATUS.get(error.reason, 400), text=f"{error}\n")
            except NoService as error:
                raise web.HTTPNotFound(text=f"{error}\n") from None
            except PermissionDenied as error:
                raise web.HTTPForbidden(text=f"{error}\n") from None
            except CallFailed as error:
                raise web.HTTPBadGateway(text=f"{error}\n") from None
            except MessageTooLarge as error:
                raise web.HTTPRequestEntityTooLarge(error.limit, error.size, text=f"{error}\n") from None
            except CoveyError as error:
                raise web.HTTPBadRequest(text=f"{error}\n") from None

        return guarded

    def _is_foreign(self, request: web.Request) -> bool:
        if request.headers.get("Sec-Fetch-Site") == "cross-site" and "Origin" not in request.headers:
            return True
        origin = request.headers.get("Origin")
        if origin is None or origin.lower() in self._origins:
            return False
        return urlsplit(origin).netloc.lower() != request.host.lower()

    def _guest(self, request: web.Request) -> Guest:
        """Return who asks, by HTTP's basic authentication."""
        name, password = "", b""
        scheme, _, given = request.headers.get("Authorization", "").partition(" ")
        if scheme.lower() == "basic":
            with suppress(ValueError):
                user, _, password = b64decode(given, validate=True).partition(b":")
                name = user.decode()
        try:
            return self._broker.admission.authenticate(name, password, request.remote or "")
        except PacketRefused as error:
            if error.reason != BAD_PASSWORD:
                raise web.HTTPTooManyRequests(text=f"Access denied: {error}.\n") from None
            headers = {"WWW-Authenticate": f'Basic realm="{_NAME}", charset="UTF-8"'}
            raise web.HTTPUnauthorized(text=f"Access denied: {error}.\n", headers=headers) from None

    # -- WebSocket

    async def _speak_mqtt(self, request: web.Request) -> web.StreamResponse:
        largest = self._broker.limits.largest
        socket = web.WebSocketResponse(
            protocols=("mqtt", "mqttv3.1"), max_msg_size=largest + 10, compress=False
        )
        await socket.prepare(request)
        connection = ClientConnection(self._broker)
        transport = _WebSocketTransport(socket, request.remote or "", connection)
        connection.connection_made(transport)
        sending = asyncio.create_task(transport.send(), name="MQTT over WebSocket")
        try:
            async for message in socket:
                if message.type is not WSMsgType.BINARY:
                    break
                connection.data_received(message.data)
                if transport.is_closing():
                    break
                await transport.may_read()
        finally:
            connection.connection_lost(None)
            transport.close()
            with suppress(ConnectionError):
                await sending
        return socket

    # -- topics

    async def _publish(self, request: web.Request, guest: Guest) -> web.StreamResponse:
        topic, data, kind = request.match_info["topic"], await request.read(), request.content_type
        encoding: Any = "json" if "json" in kind else "text" if kind.startswith("text/") else "bytes"
        if kind == _FORM:
            encoding = text_encoding(data)
        keep = request.query.get("keep", "0").lower() not in ("0", "no", "false", "")
        count = await self._broker.put(guest, topic, data, keep=keep, encoding=encoding)
        return web.json_response({"received_by": count})

    async def _read(self, request: web.Request, guest: Guest) -> web.StreamResponse:
        pattern = request.match_info["topic"]
        if "text/event-stream" in request.headers.get("Accept", ""):
            return await self._follow(request, guest, pattern)
        found = [one for one in await self._node.get(pattern) if guest.may_read(one.topic)]
        exact = [one for one in found if one.topic == pattern]
        if exact:
            newest = max(exact, key=lambda one: one.sent)
            data = to_payload(newest.encoding, newest.data)
            kind = _TYPES.get(_encoding(newest, data), "application/octet-stream")
            return web.Response(body=data, headers={"Content-Type": kind})
        if pattern and "*" not in pattern and not pattern.endswith("/"):
            raise web.HTTPNotFound(text=f"No node keeps a value of {pattern}.\n")
        body = msgspec.json.encode([_fields(one) for one in found])
        return web.Response(body=body, content_type="application/json")

    async def _follow(self, request: web.Request, guest: Guest, pattern: str) -> web.StreamResponse:
        """Send values as they come, as server-sent events."""
        if self._streams >= _MOST_STREAMS:
            raise web.HTTPServiceUnavailable(text="Too many requests follow topics.\n")
        self._streams += 1
        try:
            async with self._node.subscribe(pattern, own=True) as messages:
                response = web.StreamResponse(
                    headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"}
                )
                await response.prepare(request)
                with suppress(ConnectionError):
                    async for one in messages:
                        if guest.may_read(one.topic):
                            await response.write(b"data: " + msgspec.json.encode(_fields(one)) + b"\n\n")
                return response
        finally:
            self._streams -= 1

    async def _forget(self, request: web.Request, guest: Guest) -> web.StreamResponse:
        self._broker.forget(guest, request.match_info["topic"])
        return web.Response(status=204)

    async def _call(self, request: web.Request, guest: Guest) -> web.StreamResponse:
        name = request.match_info["name"]
        return web.Response(body=value_payload(await self._broker.call(guest, name, await request.read())))


async def _permit(_request: web.Request) -> web.StreamResponse:
    """Answer the question that browsers ask before a page of another site publishes."""
    headers = {
        "Access-Control-Allow-Methods": "GET, PUT, POST, DELETE",
        "Access-Control-Allow-Headers": "Authorization, Content-Type",
    }
    return web.Response(status=204, headers=headers)


def _encoding(message: TopicMessage[Any], data: bytes) -> str:
    """Return how the readable data of a message is encoded: bytes, text or json."""
    if message.encoding == Encoding.ANY:
        return text_encoding(data)
    names: dict[int, str] = {Encoding.TEXT: "text", Encoding.JSON: "json", Encoding.MSGPACK: "json"}
    return names.get(message.encoding, "bytes")


def _fields(message: TopicMessage[Any]) -> dict[str, object]:
    """Return a message as JSON; bytes that are not text are in base64."""
    about = {
        "topic": message.topic,
        "sender": message.sender.name,
        "sent": message.sent,
        "kept": message.kept,
    }
    if message.properties:
        about["properties"] = message.properties
    data = to_payload(message.encoding, message.data)
    if _encoding(message, data) == "json":
        return {"value": msgspec.Raw(data), **about}
    try:
        return {"value": data.decode(), **about}
    except UnicodeDecodeError:
        return {"base64": data, **about}
