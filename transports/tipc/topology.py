"""The topology service, through which the kernel reports services, nodes and links of the cluster.

A client connects a sequenced-packet socket to the service {1,1} of its own node and writes subscriptions;
the kernel answers with events for as long as the connection lasts. All integers are 32 bits in the client's
byte order.

::

    subscription, 28 bytes                     event, 48 bytes
    0  service type                             0  event: 1 published, 2 withdrawn
    4  lowest instance                          4  lowest instance bound (may lie outside)
    8  highest instance                         8  highest instance bound
    12 timeout in ms, FFFFFFFF: forever         12 port of the socket that is bound
    16 filter: 1 every match                    16 node of that socket
    20 handle, 8 bytes, echoed                 20 the subscription that it answers

The kernel itself binds the types 0 and 2: an instance of type 0 for each reachable node, and one of type 2 for
the peer of each link that is up (its port field then has the local bearer in the lower half).

Source: linux/tipc.h, and the section on topology tracking of the TIPC programmer's guide.
"""

import asyncio
import socket
from collections.abc import Callable
from struct import Struct
from types import TracebackType
from typing import Self

from covey.errors import ProtocolError, ResourceError
from covey.util.values import Value

from .address import UINT32_MAX, ServiceAddress, SocketAddress
from .sockets import connect

TOPOLOGY_SERVICE = ServiceAddress(1, 1)
EVENT_SIZE = 48
FOREVER_MS = 0xFFFFFFFF
EVERY_MATCH = 1
TYPE_NODE_STATE = 0
TYPE_LINK_STATE = 2
PUBLISHED = 1
WITHDRAWN = 2
MAX_READS_PER_ITERATION = 64
"""Bounds the reads per iteration, so that a flood of events cannot block the loop."""

_SUBSCRIPTION = Struct("=5I8x")
_EVENT = Struct("=6I24x")


class _ServiceEvent(Value):
    type: int
    lower: int
    upper: int
    socket: SocketAddress


class ServicePublished(_ServiceEvent):
    """A socket is bound to instances `lower` to `upper`; existing ones are reported after subscribing."""


class ServiceWithdrawn(_ServiceEvent):
    """A binding is gone: its socket was unbound or closed, its process died, or its node is unreachable."""


class _NodeEvent(Value):
    node: int


class NodeUp(_NodeEvent):
    """A node, possibly our own, is reachable."""


class NodeDown(_NodeEvent):
    """A node is unreachable: no link to it is left."""


class _LinkEvent(Value):
    node: int
    bearer: int


class LinkUp(_LinkEvent):
    """A link from this node to `node` is up."""


class LinkDown(_LinkEvent):
    """A link from this node to `node` has failed or was closed."""


TopologyEvent = ServicePublished | ServiceWithdrawn | NodeUp | NodeDown | LinkUp | LinkDown


def encode_subscription(service_type: int) -> bytes:
    """Encode a subscription to all instances of a service type."""
    return _SUBSCRIPTION.pack(service_type, 0, UINT32_MAX, FOREVER_MS, EVERY_MATCH)


def decode_event(packet: bytes) -> TopologyEvent:
    """Decode a packet from the topology service. Raises ProtocolError if it is not an event."""
    if len(packet) != EVENT_SIZE:
        raise ProtocolError(f"a topology event has {len(packet)} bytes instead of {EVENT_SIZE}")
    kind, lower, upper, port, node, service = _EVENT.unpack(packet)
    if kind not in (PUBLISHED, WITHDRAWN):
        raise ProtocolError(f"unknown topology event {kind}")
    if service == TYPE_NODE_STATE:
        return NodeUp(lower) if kind == PUBLISHED else NodeDown(lower)
    if service == TYPE_LINK_STATE:
        bearer = port & 0xFFFF
        return LinkUp(lower, bearer) if kind == PUBLISHED else LinkDown(lower, bearer)
    change = ServicePublished if kind == PUBLISHED else ServiceWithdrawn
    return change(service, lower, upper, SocketAddress(node, port))


class TopologyClient:
    """Calls `sink` in the loop's thread with the cluster's events, while its context is entered.

    `sink` must not raise. `lost` is called once, with the reason, when the kernel ends the connection.
    """

    def __init__(
        self, sink: Callable[[TopologyEvent], None], lost: Callable[[OSError], None] | None = None
    ) -> None:
        self._sink = sink
        self._lost = lost
        self._socket: socket.socket | None = None

    async def __aenter__(self) -> Self:
        """Connect to the kernel's service. Raises ResourceError if the kernel has no TIPC, or its service refuses."""
        try:
            self._socket = await connect(TOPOLOGY_SERVICE, socket.SOCK_SEQPACKET)
        except OSError as error:
            raise ResourceError("TIPC topology service", str(error), error.errno) from error
        asyncio.get_running_loop().add_reader(self._socket, self._read)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """End all subscriptions."""
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
            self._socket = None

    def subscribe(self, service_type: int) -> None:
        """Subscribe to ServicePublished and ServiceWithdrawn."""
        if self._socket is not None:
            try:  # This never blocks: the connection is local to this node.
                self._socket.send(encode_subscription(service_type))
            except OSError as error:
                self._fail(error)

    def subscribe_nodes(self) -> None:
        """Subscribe to NodeUp and NodeDown."""
        self.subscribe(TYPE_NODE_STATE)

    def subscribe_links(self) -> None:
        """Subscribe to LinkUp and LinkDown."""
        self.subscribe(TYPE_LINK_STATE)

    def _read(self) -> None:
        for _ in range(MAX_READS_PER_ITERATION):
            if self._socket is None:
                return
            try:
                packet = self._socket.recv(EVENT_SIZE + 1)
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                self._fail(error)
                return
            if not packet:
                self._fail(ConnectionResetError("the topology service is gone"))
                return
            self._sink(decode_event(packet))

    def _fail(self, error: OSError) -> None:
        self.close()
        if self._lost is not None:
            self._lost(error)
