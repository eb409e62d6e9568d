"""The fixture `mesh`, for each combination of API and path."""

import errno
import socket
import weakref
from contextlib import AsyncExitStack, suppress

import pytest

import covey
from tests.contract.apis import APIS
from tests.mesh.paths import PATHS, firewall, path
from tests.mesh.topics.multicast.loopback import multicast_on_loopback
from tests.waiting import until

__all__ = ["firewall", "path"]


class Mesh:
    """Nodes of one API that reach each other on one path.

    Only the first node accepts connections on the path "called back". So a test creates the subscriber or the caller
    first, and its connections are the ones that are called back.
    """

    def __init__(self, api, firewall, stack, options):
        self.api = api
        self.connections = weakref.WeakSet()
        self.ports = set()
        """The TCP ports that the firewall let nodes connect to."""
        self._firewall = firewall
        self._stack = stack
        self._options = options
        self._first = None

    def options(self, **options):
        """Return the arguments of a member."""
        return self._options | self._firewall.options() | options

    def new_node(self, name, **options):
        """Return a member that the test enters and leaves itself."""
        return self.api.node(name, **self.options(**options))

    async def node(self, name, **options):
        """Return a member that stays until the end of the test, once it and the first one are peers."""
        node = await self._stack.enter_async_context(self.new_node(name, **options))
        if self._first is None:
            self._first = node
            self._firewall.expose(node)
        else:
            await until(lambda: _knows(node, self._first) and _knows(self._first, node))
        return node

    async def pair(self, first, second):
        return await self.node(first), await self.node(second)

    def break_connections(self):
        """Shut down every TCP connection, as a router that restarts does."""
        for connection in list(self.connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def _knows(node, other):
    return any(peer.uuid == other.uuid for peer in node.peers())


@pytest.fixture(params=[*PATHS, "multicast"])
def topic_path(request, monkeypatch):
    """The path for topics. Calls have no multicast."""
    if request.param == "multicast":
        multicast_on_loopback(monkeypatch)
    return request.param


@pytest.fixture(params=APIS, ids=lambda api: api.name)
def api(request):
    return request.param


@pytest.fixture
async def mesh(api, firewall, loopback, monkeypatch):
    options = {"mesh": "contract", "secret": covey.Secret.generate(), "interface": loopback}
    async with AsyncExitStack() as stack:
        mesh, connect = Mesh(api, firewall, stack, options), socket.socket.connect

        def recorded(sock, address):
            if sock.type == socket.SOCK_STREAM and firewall.allows(address):
                if not isinstance(address, tuple):  # Members of one machine would otherwise bypass TCP.
                    raise ConnectionRefusedError(errno.ECONNREFUSED, "the peer is on another machine")
                mesh.connections.add(sock)
                mesh.ports.add(address[1])
            connect(sock, address)

        monkeypatch.setattr(socket.socket, "connect", recorded)
        await stack.enter_async_context(api.node("hub", **options, **firewall.hub_options))
        yield mesh


@pytest.fixture
def never_blocks():
    """Turn off the check for blocking calls in event loops: here, `covey.blocking` is called from coroutines."""
