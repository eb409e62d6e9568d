"""TCP servers for asyncio's protocols and streams, which accept through `Acceptor`."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from typing import Any, Final

from covey.util.forked import close_in_children
from covey.util.native import native
from covey.util.unexpected import note

from .acceptor import Acceptor
from .descriptors import closing_on_error
from .sockets import bind_listener, open_socket
from .threads import to_thread

ProtocolFactory = Callable[[], asyncio.BaseProtocol]
StreamHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None] | None]
LocalAddresses = dict[tuple[Any, ...], int]
"""Socket addresses and their families. The ports in them are ignored."""

_BACKLOG: Final = 1024
"""The listen backlog. It is large because many devices reconnect together after a restart."""
_STREAM_LIMIT: Final = 64 * 1024
_NO_SUCH_FAMILY: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


class Server:
    """Gives each connection to some listening sockets a new protocol, until it is closed.

    Attributes:
        sockets: the listening sockets, which the server closes.
        port: the port of the first one.
    """

    def __init__(self, sockets: Sequence[socket.socket], new_protocol: ProtocolFactory) -> None:
        self.sockets = tuple(sockets)
        self.port: int = sockets[0].getsockname()[1]
        self._new_protocol = new_protocol
        self._starting: set[asyncio.Task[None]] = set()
        for sock in sockets:
            sock.setblocking(False)
        self._acceptors = [Acceptor(sock, self._accept) for sock in sockets]

    def close(self) -> None:
        """Stop listening. Established connections stay open."""
        while self._acceptors:
            self._acceptors.pop().stop()
        for sock in self.sockets:
            sock.close()

    def _accept(self, sock: socket.socket, _address: Any) -> bool:
        def finish(task: asyncio.Task[None]) -> None:
            self._starting.discard(task)
            if task.cancelled():
                sock.close()

        close_in_children(sock)
        task = asyncio.create_task(self._start(sock), name="an incoming connection")
        self._starting.add(task)
        task.add_done_callback(finish)
        return True

    async def _start(self, sock: socket.socket) -> None:
        if not self._acceptors:
            sock.close()
            return
        try:
            # Asyncio does so only for some sockets.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.get_running_loop().connect_accepted_socket(self._new_protocol, sock)
        except OSError:  # The client has already reset the connection.
            sock.close()
        except Exception as error:
            note("an incoming connection, which is closed", error)
            sock.close()


def streams(handler: StreamHandler, limit: int = _STREAM_LIMIT) -> ProtocolFactory:
    """Return the factory of protocols that call `handler` as `asyncio.start_server` does."""
    return lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(limit), handler)


async def start_server(new_protocol: ProtocolFactory, host: str | Sequence[str] | None, port: int) -> Server:
    """Listen on one port of some names or addresses, or of all addresses if `host` is None.

    Raises:
        OSError: the port is in use or not permitted, or an address is not this machine's.
    """
    return open_server(new_protocol, await resolve_local(host), port)


async def resolve_local(host: str | Sequence[str] | None) -> LocalAddresses:
    """Return the addresses at which to listen for some names or addresses; the wildcards if `host` is None."""
    hosts = [host] if host is None or isinstance(host, str) else host
    found: LocalAddresses = {}
    for name in hosts:
        rows = await to_thread(
            native("socket", "getaddrinfo"), name or None, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        found |= {address: family for family, *_, address in rows}
    return found


def open_server(new_protocol: ProtocolFactory, addresses: LocalAddresses, port: int) -> Server:
    """Like `start_server`, but for resolved addresses, so that a search for a free port can call it."""
    has_ipv4 = socket.AF_INET in addresses.values()
    sockets = []
    with ExitStack() as on_error:
        for address, family in addresses.items():
            try:
                sock = _listen(family, (address[0], port, *address[2:]))
            except OSError as error:
                # `localhost` and the wildcard have IPv6 addresses even where IPv6 is disabled.
                if family == socket.AF_INET6 and has_ipv4 and error.errno in _NO_SUCH_FAMILY:
                    continue
                raise
            sockets.append(on_error.enter_context(sock))
            port = sock.getsockname()[1]
        on_error.pop_all()
    return Server(sockets, new_protocol)


def _listen(family: int, address: tuple[Any, ...]) -> socket.socket:
    sock = open_socket(family, socket.SOCK_STREAM)
    with closing_on_error(sock):
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bind_listener(sock, address)
        sock.listen(_BACKLOG)
    return sock
