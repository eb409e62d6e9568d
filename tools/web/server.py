"""Serves the status of a node and its mesh over HTTP: the page `/`, `/status.json`, and data for Prometheus."""

import asyncio
import ssl
import sys
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from importlib import resources
from types import TracebackType
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import msgspec
from aiohttp import web
from prometheus_client.exposition import choose_encoder

from covey.endpoint import TcpAddress
from covey.errors import OptionError
from covey.mesh.node import Node
from covey.mqtt.http.listener import UNBUFFERED, HttpListener, admit
from covey.tools.catalog.formats import prometheus_targets
from covey.tools.listening import listening, opening
from covey.util.logs import get_logger

from .metrics import registry_of
from .page_connections import Handler, PageConnections
from .page_token import PageToken
from .status import Status
from .updates import LINGER, PageUpdates

if TYPE_CHECKING:
    from covey.mqtt.http.api import WebApi
    from covey.mqtt.sessions.admission import ClientAdmission

_log = get_logger(__name__)
_FILES = {
    path.name: path.read_text("utf-8") for path in resources.files(__package__).joinpath("page").iterdir()
}
_TARGETS_TIMEOUT = 4.0
"""Seconds for which a request for targets waits for discovery. Prometheus gives up after its refresh interval."""
_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript"}
_HEADERS = {
    "Content-Security-Policy": "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}


class StatusPage:
    """Serves the status during its `async with`, which returns the URL.

    Args:
        node: the node, which must be running.
        status: the node's status.
        place: the address and port to listen on.
        token: what the page and its endpoints require; None to let everybody read them.
        show_values: whether the page may show published values.
        origins: other sites whose pages may use this server.
        host_names: additional host names by which the page may be opened.
        interfaces: where to listen if the address is `*`; empty for everywhere.
        tls: settings for HTTPS on the same port.
        linger: seconds for which data is still collected after the last page is closed.
    """

    def __init__(
        self,
        node: Node,
        status: Status,
        place: TcpAddress,
        *,
        token: PageToken | None = None,
        show_values: bool = False,
        origins: Sequence[str] = (),
        host_names: Sequence[str] = (),
        interfaces: Sequence[str] = (),
        tls: ssl.SSLContext | None = None,
        linger: float = LINGER,
    ) -> None:
        self._node = node
        self._status = status
        self._updates = PageUpdates(node, status, show_values=show_values, linger=linger)
        self._place = place
        self.token = token
        self._address = place
        """Where this machine can open the page, once it is served."""
        self._interfaces = interfaces
        self._stack = AsyncExitStack()
        self._registry = registry_of(node, status)
        self._application = web.Application(
            middlewares=[PageConnections(place.host, origins, host_names).admit]
        )
        self._application.on_response_prepare.append(_add_headers)
        self._listener = HttpListener(self._application, tls, None)
        routes = self._application.router
        files = {name: _sender(text, _TYPES[name.rpartition(".")[2]]) for name, text in _FILES.items()}
        handlers = {
            "/": files.pop("page.html"),
            "/status.json": self._send_status,
            "/metrics": self._send_metrics,
            "/prometheus/{name}": self._send_targets,
            "/changes": self._send_changes,
        }
        if show_values:
            handlers["/topic"] = self._send_topic
        for path, handler in handlers.items():
            routes.add_get(path, self._guarded(handler))
        # Scripts and styles tell nothing about the mesh, and a browser requests them without the token.
        for name, send in files.items():
            routes.add_get(f"/{name}", send)

    def _guarded(self, handler: Handler) -> Handler:
        async def guarded(request: web.Request) -> web.StreamResponse:
            if self.token is not None:
                self.token.require(request)
            return await handler(request)

        return guarded

    @property
    def _url(self) -> str:
        query = "" if self.token is None else f"?{urlencode({'token': self.token.text})}"
        return f"http://{self._address}/{query}"

    @property
    def directions(self) -> str:
        """Says where the page is. Only a terminal gets the token, because others may read a journal or a log file."""
        if self.token is None or sys.stderr.isatty():
            return f"this node is shown at {self._url}"
        url = f"http://{self._address}/?token=TOKEN"
        return f"this node is shown at {url}, where TOKEN is the content of {self.token.path}"

    def _report_new_token(self) -> None:
        _log.warning("the page's token was replaced; %s", self.directions)

    def serve_api(self, api: WebApi, admission: ClientAdmission) -> None:
        """Also serve topics and services, and report refused connections. Call it before the server starts."""
        api.add_to(self._application)
        self._listener.admission = admission

    async def __aenter__(self) -> str:
        """Start the server and return its URL.

        Raises:
            ResourceError: the address does not belong to this machine, or the port is in use.
        """
        host = self._place.host
        port = self._place.port
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._listener.close)
            if host == "*":
                port = await stack.enter_async_context(
                    listening(opening(self._listener.start_server), self._interfaces, port)
                )
            else:
                port = await self._listener.listen(host, port)
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            for work, name in (
                (self._status.follow(), "events for the status page"),
                (self._updates.run(), "traffic for the status page"),
            ):
                stack.callback(tasks.create_task(work, name=name).cancel)
            if self.token is not None:
                following = self.token.follow(self._report_new_token)
                stack.callback(tasks.create_task(following, name="the token of the status page").cancel)
            self._stack = stack.pop_all()
        self._address = TcpAddress("localhost" if host == "*" else host, port)
        return self._url

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop the server."""
        self._updates.close()
        await self._stack.__aexit__(kind, error, trace)

    async def _send_status(self, _request: web.Request) -> web.Response:
        return web.json_response(self._status.fields())

    async def _send_targets(self, request: web.Request) -> web.Response:
        """Send all ports offered under a name, healthy or not, so that Prometheus reports dead ones as `up == 0`."""
        name = request.match_info["name"]
        tags = request.query.getall("tag", [])
        try:
            instances = await self._node.find(name, tags=tags, unhealthy=True, timeout=_TARGETS_TIMEOUT)
        except TimeoutError as error:  # After an error, Prometheus keeps the targets that it knows.
            raise web.HTTPServiceUnavailable(text=f"{error}\n") from None
        except OptionError as error:
            raise web.HTTPBadRequest(text=f"{error.reason}\n") from None
        return web.json_response(prometheus_targets(instances))

    async def _send_changes(self, request: web.Request) -> web.StreamResponse:
        return await self._stream(request, self._updates.changes())

    async def _send_topic(self, request: web.Request) -> web.StreamResponse:
        return await self._stream(request, self._updates.topic(request.query.get("id", "")))

    async def _stream(
        self, request: web.Request, messages: AsyncGenerator[Mapping[str, object]]
    ) -> web.StreamResponse:
        """Send messages as server-sent events until the page is closed, or its token is replaced."""
        if self._updates.is_full:
            raise web.HTTPServiceUnavailable(text="Too many pages are open. Close some.\n")
        admit(request)  # `PageUpdates` limits the number of streams.
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream", **UNBUFFERED})
        await response.prepare(request)
        async with aclosing(messages):
            async for message in messages:
                if self.token is not None and not self.token.is_sent_with(request):
                    break
                try:
                    await response.write(b"data: " + msgspec.json.encode(message) + b"\n\n")
                except ConnectionError:  # The page was closed.
                    break
        return response

    async def _send_metrics(self, request: web.Request) -> web.Response:
        encode, content_type = choose_encoder(request.headers.get("Accept", ""))
        return web.Response(body=encode(self._registry), headers={"Content-Type": content_type})


def _sender(text: str, content_type: str) -> Handler:
    async def send(_request: web.Request) -> web.Response:
        return web.Response(text=text, content_type=content_type)

    return send


async def _add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(_HEADERS)
