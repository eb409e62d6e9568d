"""Runs TIPC discovery on asyncio, with one datagram socket, one topology client and one timer."""

import asyncio
import socket
from collections.abc import Callable
from math import inf
from typing import Self

from covey.errors import ResourceError
from covey.transports.tipc.address import SocketAddress, format_node, from_tuple
from covey.transports.tipc.sockets import open_socket, own_node
from covey.transports.tipc.topology import (
    LinkDown,
    LinkUp,
    NodeDown,
    NodeUp,
    ServicePublished,
    ServiceWithdrawn,
    TopologyClient,
    TopologyEvent,
)
from covey.util.logs import get_logger
from covey.util.unexpected import contained

from ..beacon.codec import BeaconCodec, OpenBeacons
from ..medium import Announcement, SightingSink
from .core import ServiceNames, TipcCore

_MAX_DATAGRAM = 1024
"""Maximum datagram size. Longer ones are truncated and then ignored. Introductions have a few hundred bytes."""
_MAX_READS_PER_ITERATION = 64
_TOPOLOGY_TIME = 0.05
"""Seconds allowed for the kernel's list of services, whose end it does not mark."""
_MAX_FIRST_ROUND = 3.0
"""Seconds allowed for all introductions."""

_logger = get_logger(__name__)


class TipcSource:
    """A `DiscoverySource` that publishes a TIPC service for its node, and watches for those of others.

    Leaving the context, like the death of the process, withdraws the service immediately on all nodes.

    Args:
        codec: format of introductions: open ZRE beacons by default, sealed ones in a secret mesh.
        watch: called when other TIPC nodes and links to them go up and down, and at startup for those that are up.

    Raises:
        ResourceError: on entry, if the kernel does not support or permit TIPC.
    """

    def __init__(
        self,
        announcement: Announcement,
        sink: SightingSink,
        *,
        names: ServiceNames,
        codec: BeaconCodec | None = None,
        watch: Callable[[TopologyEvent], None] | None = None,
    ) -> None:
        self._announcement = announcement
        self._sink = sink
        self._names = names
        self._watch = watch
        self._core = TipcCore(announcement, codec or OpenBeacons(), names)
        self._contained = contained("tipc")
        self._topology = TopologyClient(self._handle_event, self._handle_topology_error)
        self._socket: socket.socket | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._first_round: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> Self:
        """Publish our service, and start watching for others."""
        self._loop = asyncio.get_running_loop()
        self._started_at = self._loop.time()
        self.synced: asyncio.Future[None] = self._loop.create_future()
        """Done once the nodes that were there already have introduced themselves."""
        self._socket = self._bind()
        try:
            self._core.start(from_tuple(self._socket.getsockname()))
            self._loop.add_reader(self._socket, self._read)
            await self._topology.__aenter__()
            self._topology.subscribe(self._names.base)
            self._topology.subscribe_nodes()
            self._topology.subscribe_links()
            self._first_round = self._loop.call_later(_TOPOLOGY_TIME, self._end_first_round)
        except BaseException:
            self._close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self._close()

    def _end_first_round(self) -> None:
        if self._core.is_introduced or self._loop.time() > self._started_at + _MAX_FIRST_ROUND:
            self.synced.set_result(None)
        else:
            self._first_round = self._loop.call_later(_TOPOLOGY_TIME, self._end_first_round)

    def _bind(self) -> socket.socket:
        sock = open_socket(socket.SOCK_RDM)
        address = self._names.announced(self._announcement.uuid)
        try:
            sock.bind(address.to_tuple())
        except OSError as error:
            sock.close()
            raise ResourceError.of(str(address), error) from error
        return sock

    def _close(self) -> None:
        self._topology.close()
        if self._first_round is not None:
            self._first_round.cancel()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._socket is not None:
            self._loop.remove_reader(self._socket)
            self._socket.close()
            self._socket = None

    def _handle_event(self, event: TopologyEvent) -> None:
        with self._contained:
            match event:
                case ServicePublished(lower=instance, socket=sender):
                    self._core.published(sender, instance, self._loop.time())
                case ServiceWithdrawn(socket=sender):
                    self._core.withdrawn(sender)
                case NodeUp(node=node) | NodeDown(node=node) | LinkUp(node=node) | LinkDown(node=node):
                    self._node_changed(event, node)
        self._transmit()

    def _node_changed(self, event: TopologyEvent, node: int) -> None:
        if self._socket is None or node == own_node(self._socket):
            return
        if isinstance(event, NodeUp):
            self._core.node_up(node)
        elif isinstance(event, NodeDown):
            self._core.node_down(node)
        _logger.info("tipc: %s %s", type(event).__name__, format_node(node))
        if self._watch is not None:
            self._watch(event)

    def _handle_topology_error(self, error: OSError) -> None:
        _logger.warning("tipc: the topology service stopped, so discovery over TIPC has ended: %s", error)

    def _read(self) -> None:
        for _ in range(_MAX_READS_PER_ITERATION):
            if self._socket is None:
                return
            try:
                data, sender = self._socket.recvfrom(_MAX_DATAGRAM)
            except BlockingIOError, InterruptedError:
                break
            except OSError as error:
                _logger.warning("tipc: cannot read introductions: %s", error)
                break
            # The kernel bounces our own datagram back, empty, if there is no receiver.
            if data:
                with self._contained:
                    self._core.receive_datagram(data, from_tuple(sender), self._loop.time())
        self._transmit()

    def _send(self, datagram: bytes, receiver: SocketAddress) -> None:
        assert self._socket is not None
        try:
            self._socket.sendto(datagram, receiver.to_tuple())
        except OSError as error:
            # Receiver gone, or congestion: the core repeats introductions that are not answered.
            _logger.debug("tipc: introduction to %s: %s", receiver, error)

    def _handle_timeout(self) -> None:
        self._timer = None
        with self._contained:
            self._core.handle_timeout(self._loop.time())
        self._transmit()

    def _transmit(self) -> None:
        """Send queued introductions, report sightings, and set the timer."""
        while self._socket is not None and (outgoing := self._core.next_datagram()) is not None:
            self._send(*outgoing)
        while (sighting := self._core.next_sighting()) is not None:
            with self._contained:
                self._sink(sighting)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        deadline = self._core.next_timeout()
        if deadline < inf and self._socket is not None:
            self._timer = self._loop.call_at(deadline, self._handle_timeout)
