"""Two nodes in one process whose connections are direct, called back, or relayed by a hub.

A firewall in `socket.connect` takes the place of NAT, so a test needs only the loopback. Import the fixtures `path`,
`firewall` and `pair`::

    async def test_something(pair):
        first, second = await pair("first", "second")

Nodes of `covey.blocking` use `firewall.options()`; call `firewall.expose(first)` before the second one enters.
"""

import errno
import socket
from typing import Any

import pytest

from covey.mesh.config import Discover
from tests.ports import free_port
from tests.waiting import until

__all__ = ["PATHS", "Firewall", "firewall", "pair", "path"]

PATHS = ("direct", "called back", "relayed")


class Firewall:
    """Refuses the connections of this process, except those to the hub and to exposed nodes.

    Attributes:
        hub_options: for the node that is the hub, which must enter first.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        port = free_port()
        self.hub = f"tcp://127.0.0.1:{port}"
        self.hub_options: dict[str, Any] = {"discover": [], "gossip_bind": self.hub}
        self.open_ports = {port}

    def options(self) -> dict[str, Any]:
        """Return the options of a member, which finds others only through the hub."""
        return {"discover": [], "gossip_connect": [self.hub]}

    def expose(self, node: Any) -> None:
        """Let a node accept connections on the path "called back"; the connections that it asks for are called back."""
        if self.path == "called back":
            self.open_ports |= {int(node.endpoint.rpartition(":")[2]), node.topics_port}

    def allows(self, address: Any) -> bool:
        """Whether stream connections to an address are allowed."""
        return self.path in ("direct", "multicast") or (
            isinstance(address, tuple) and address[1] in self.open_ports
        )


@pytest.fixture(params=PATHS)
def path(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def firewall(path: str, loopback: str, monkeypatch: pytest.MonkeyPatch) -> Firewall:
    wall, connect = Firewall(path), socket.socket.connect

    def filtered(sock: socket.socket, address: Any) -> None:
        if sock.type == socket.SOCK_STREAM and not wall.allows(address):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "refused by the test's firewall")
        connect(sock, address)

    monkeypatch.setattr(socket.socket, "connect", filtered)
    # Without datagrams, all peers are connected at once.
    monkeypatch.setattr(Discover, "uses_servers", False)
    return wall


@pytest.fixture
async def pair(firewall: Firewall, enter: Any) -> Any:
    """Enter a hub and two members, and return the members once they are peers. The hub is a peer of both, too."""

    async def enter_pair(first: str = "first", second: str = "second", **options: Any) -> tuple[Any, Any]:
        await enter("hub", **firewall.hub_options)
        one = await enter(first, **firewall.options(), **options)
        firewall.expose(one)
        other = await enter(second, **firewall.options(), **options)
        await until(lambda: len(one.peers()) == len(other.peers()) == 2)
        return one, other

    return enter_pair
