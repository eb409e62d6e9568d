"""Named endpoints such as `mesh://prices`. Sockets bound to a name are discovered and then reached over TCP."""

import enum
import socket
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Final, Protocol

from covey.security.mechanism import Security
from covey.util.values import Value

from .transport import ListeningSocket

NODE_ID_SIZE: Final = 16


class NodeState(enum.IntEnum):
    """What a node knows about another one, from the most to the least alive."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    UNKNOWN = 3
    """It has said goodbye or was never met, or this node has left. Sockets may work without their nodes."""


class MeshView(Protocol):
    """What a socket's node knows about the other nodes, which are named by their ids. Any thread may ask."""

    own: bytes
    """The id of the socket's own node."""
    socket_class: type[socket.socket] | None
    """Its `NodeConfig.socket_class`."""

    def expects_returns(self) -> bool:
        """Return whether nodes that have lost their permission may regain it within moments, as after a removal."""
        ...

    def state_of(self, node: bytes) -> NodeState:
        """Return the state of a node."""
        ...

    def host_of(self, node: bytes) -> str:
        """Return the current address of a node; empty if it has none."""
        ...

    def nodes_at(self, host: str) -> list[bytes]:
        """Return the nodes at an address."""
        ...

    def likely_obstacle(self, node: bytes) -> str:
        """Return the likely reason why a node's socket is unreachable, and what to do."""
        ...


class BoundSocket(Value):
    """A socket bound to a name, with what others need to connect to it."""

    key: str
    """Unique for each bound socket; changes when it restarts."""
    mesh: MeshView
    node: bytes
    """The id of its node, whose address it shares."""
    port: int
    socket_type: str
    """The socket type, such as PUSH or PULL."""
    security: Security | None
    """The security for connections to it; None to use the connecting socket's."""
    is_permitted: Callable[[], bool]
    """Returns whether a connection to it is permitted now."""
    listener_id: bytes = b""
    """Its `BoundName.listener_id`; a connection that leads to another listener fails."""


Close = Callable[[], Awaitable[None]]
Accept = Callable[[ListeningSocket], Close]
"""Starts accepting connections on a socket, and returns what closes it."""


class BoundName(Value):
    """A published name, with the resources that the bound socket needs."""

    listening: Sequence[ListeningSocket]
    security: Security | None
    """The security for accepted connections; None to use the socket's."""
    permits: Callable[[str], bool]
    """Returns whether the peer with a user id may be connected now."""
    withdraw: Callable[[], None]
    """Withdraws the name."""
    release: Callable[[], None]
    """Ends the calls of `recheck`, once the name is withdrawn and its last connection is closed."""
    mesh: MeshView
    listener_id: bytes = b""
    """Tells this socket from earlier and later owners of its port."""
    follow: Callable[[Accept, Sequence[Close]], Coroutine[None, None, None]] | None = None
    """Runs until cancelled, and passes on a socket for each new address; None if all addresses are served. It
    also receives what closes each socket of `listening`."""


class NameService(Protocol):
    """Finds the sockets that are bound to names of one scheme.

    Each method is called in the socket's event loop, and calls back there. `node` is the socket's `node=` argument.
    """

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        """Return the endpoint in canonical form.

        Raises:
            EndpointError: it is malformed.
        """
        ...

    async def offer(
        self, endpoint: str, socket_type: str, node: object, recheck: Callable[[], None]
    ) -> BoundName:
        """Listen on a free port and publish it under a name.

        Args:
            endpoint: the name to publish.
            socket_type: the type to advertise for the socket.
            node: the socket's `node=` argument.
            recheck: called when the answers of `BoundName.permits` may have changed, or a node has died or returned.

        Raises:
            CoveyError: the name cannot be published.
        """
        ...

    async def check_authenticator(self, endpoint: str, node: object) -> None:
        """Raise OptionError if a socket's own authenticator would not apply to the connections under a name."""
        ...

    async def follow(
        self, endpoint: str, node: object, found: Callable[[Sequence[BoundSocket]], None]
    ) -> Callable[[], None]:
        """Call `found` with the sockets bound to a name, now and on each change; return a function that unsubscribes.

        Raises:
            CoveyError: discovery cannot start.
        """
        ...
