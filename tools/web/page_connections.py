"""Refuses cross-site requests, and requests for host names that another site could own.

A site that points its own name at this machine could otherwise read the responses (DNS rebinding).
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address
from urllib.parse import urlsplit

from aiohttp import web

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
_LOCAL = (".local", ".internal", ".home.arpa")
"""Domains whose names are assigned by the local network, like names without a dot."""


class PageConnections:
    """Middleware that checks the Host and Origin of each request.

    Args:
        place: the address that the server listens on: `*`, an IP address or a host name.
        origins: other sites whose pages may send requests, such as `https://dash.example.org`.
        host_names: additional host names for this server.
    """

    def __init__(self, place: str, origins: Sequence[str] = (), host_names: Sequence[str] = ()) -> None:
        self._host_names = frozenset(name.lower().removesuffix(".") for name in host_names)
        self._place = place
        self._origins = frozenset(origin.rstrip("/").lower() for origin in origins)

    @web.middleware
    async def admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Admit requests from non-browser clients, and from this server's own pages."""
        authority = request.headers.get("Host", "localhost")
        if not await self._is_ours(authority):
            names = "localhost" if is_loopback(self._place) else "the IP address or host name of its machine"
            raise web.HTTPForbidden(
                text=f"Open this page by {names}, or allow this name with --allow-host.\n"
            )
        origin = request.headers.get("Origin", "").lower()
        if origin not in self._origins and _is_cross_site(request, authority):
            raise web.HTTPForbidden(text="Cross-site requests are not allowed; see --allow-origin.\n")
        return await handler(request)

    async def _is_ours(self, authority: str) -> bool:
        """Whether a host name, perhaps with a port, is one that no other site can own."""
        try:
            parts = urlsplit(f"//{authority}")
            host = (parts.hostname or "").removesuffix(".")
            _ = parts.port
        except ValueError:
            return False
        if host in self._host_names:
            return True
        if not host or is_loopback(host) or is_loopback(self._place):
            return is_loopback(host)
        is_local_name = "." not in host or host.endswith(_LOCAL)
        if _is_address(host) or is_local_name or host == self._place.lower():
            return True
        return host == (await asyncio.to_thread(socket.getfqdn)).lower()


def _is_cross_site(request: web.Request, authority: str) -> bool:
    """Whether this is a cross-site request. Links to the page are allowed, since they reveal no data."""
    header = request.headers.get
    origin = header("Origin")
    if header("Sec-Fetch-Site", "none") in ("same-origin", "none"):
        return origin is not None and origin.partition("//")[2] != authority
    return (request.path, header("Sec-Fetch-Mode"), header("Sec-Fetch-Dest")) != ("/", "navigate", "document")


def is_loopback(host: str) -> bool:
    """Whether a host name or address refers to the loopback interface."""
    if _is_address(host):
        return ip_address(host).is_loopback
    return host == "localhost"


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
