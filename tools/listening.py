"""Chooses the addresses on which commands listen: loopback by default, or those of `--interface`."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial

from covey.discovery.listening import LOOPBACK, AddressFollower, Stop, all_addresses
from covey.endpoint import TcpAddress, parse_tcp
from covey.errors import ResourceError
from covey.mesh.port_range import PortRange
from covey.system.descriptors import closing_on_error
from covey.system.servers import LocalAddresses, Server, StreamHandler, open_server, resolve_local, streams
from covey.system.sockets import bind_listener, open_socket
from covey.util.unexpected import keep_running, stop_task
from covey.util.values import Value


def where_to_serve(place: str) -> TcpAddress:
    """Parse `[ADDRESS:]PORT`; the default address is this machine's loopback.

    Raises:
        EndpointError: the text is invalid.
    """
    place = place if ":" in place else f"{LOOPBACK}:{place}"
    return parse_tcp(f"tcp://{place}", for_bind=True)


class OpenPort(Value):
    """A port that is being served at one address, or at all."""

    port: int
    stop: Stop

    @classmethod
    def closed_by(cls, port: int, close: Callable[[], None]) -> OpenPort:
        """Return a port that closes without waiting."""

        async def stop() -> None:
            close()

        return cls(port, stop)


def opening(
    start: Callable[[str | None, int], Awaitable[Server]],
) -> Callable[[str | None, int], Awaitable[OpenPort]]:
    """Adapt a function that starts a server to `listening`."""

    async def listen(host: str | None, port: int) -> OpenPort:
        server = await start(host, port)
        return OpenPort.closed_by(server.port, server.close)

    return listen


@asynccontextmanager
async def listening(
    listen: Callable[[str | None, int], Awaitable[OpenPort]], interfaces: Sequence[str], port: int
) -> AsyncIterator[int]:
    """Listen on loopback and on the current and future addresses of some interfaces; yield the port.

    Args:
        listen: takes an address, or None for all, and a port. Its owner closes the ports that are open in the end.
        interfaces: names or addresses; empty for all.
        port: 0 for any free port.

    Raises:
        ResourceError: the port is in use.
    """
    if not interfaces:
        yield (await listen(None, port)).port
        return

    async def add(address: str) -> Stop:
        return (await listen(address, port)).stop

    # Look the addresses up first, so that all of them work as soon as loopback does.
    first = await asyncio.to_thread(all_addresses, interfaces)
    loopback = await listen(LOOPBACK, port)
    port = loopback.port
    follower = AddressFollower(interfaces, all_addresses, add, {LOOPBACK: loopback.stop})
    await follower.serve(first)
    task = asyncio.create_task(
        keep_running("the addresses of a listener", follower.run), name="new addresses"
    )
    try:
        yield port
    finally:
        await stop_task(task)


@asynccontextmanager
async def listening_in_range(
    handler: StreamHandler, interfaces: Sequence[str], ports: PortRange
) -> AsyncIterator[int]:
    """Like `listening`, but on a free port of a range, and with a handler for each connection."""

    async def listen(host: str | None, port: int) -> Server:
        try:
            addresses = await resolve_local(host)
            if port:
                server = open_server(streams(handler), addresses, port)
            else:
                server = ports.bind(partial(open_if_free, addresses))
        except OSError as error:
            name = f"TCP port {ports}" if ports.first == ports.last else "a TCP port"
            raise ResourceError(name, error.strerror or "", error.errno) from error
        servers.callback(server.close)
        return server

    def open_if_free(addresses: LocalAddresses, port: int, may_reuse: bool) -> Server:  # noqa: FBT001 - a callback
        # A node may have the port only at the addresses of its interfaces, so loopback alone would not tell.
        with bind_any(socket.SOCK_STREAM, port, may_reuse=may_reuse) as probe:
            free_port = probe.getsockname()[1]
        # If another program takes the port meanwhile, this raises, and the search goes on.
        return open_server(streams(handler), addresses, free_port)

    with ExitStack() as servers:
        async with listening(opening(listen), interfaces, 0) as port:
            yield port


def bind_any(kind: socket.SocketKind, port: int = 0, *, may_reuse: bool = True) -> socket.socket:
    """Return a socket bound to a port on all addresses, IPv4 and IPv6 if the machine has both.

    Raises:
        OSError: the port is in use.
    """
    is_dual_stack = socket.has_dualstack_ipv6()
    bound = open_socket(socket.AF_INET6 if is_dual_stack else socket.AF_INET, kind)
    with closing_on_error(bound):
        if is_dual_stack:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        if kind == socket.SOCK_STREAM:
            bind_listener(bound, ("", port), may_reuse=may_reuse)
        else:
            bound.bind(("", port))
    return bound
