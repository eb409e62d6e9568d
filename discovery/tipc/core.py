"""The sans-I/O core of discovery over TIPC.

The kernel's topology service reports immediately when a socket binds or releases an instance of the mesh's service, and
on which node. An instance has only 32 bits, so each node sends an introduction to the socket of every other one: a
beacon, open or sealed, with its uuid and, in a protected mesh, its public key. An introduction that is not answered is
repeated. It counts only if its uuid belongs to the instance that its sender binds.

The topology service does not report nodes that remain bound, so this module repeats their sightings. A node has left
when the last of its sockets is withdrawn; replayed introductions therefore cannot say goodbye for others. If a whole
TIPC node is unreachable, its covey nodes may still be alive and reachable by other backends.
"""

import hashlib
from collections import Counter, deque
from dataclasses import dataclass
from math import inf
from typing import Self
from uuid import UUID

from msgspec.structs import replace

from covey.errors import EndpointError
from covey.security.secret import Secret
from covey.transports.tipc.address import ServiceAddress, ServiceRange, SocketAddress, format_node, parse
from covey.util.bounded import BoundedTable
from covey.util.values import Value

from ..beacon.codec import Beacon, BeaconCodec
from ..medium import Announcement
from ..sighting import Sighting

_PURPOSE = b"covey tipc"
_TYPE_BASE = 0x40000000
"""Above the service types that users choose by hand."""
_TYPE_MASK = 0x3FFFFFFC
_MAILBOX = 1
_TOPICS = 2


class ServiceNames(Value):
    """The services of one mesh: four consecutive service types. A node binds one instance of each.

    ::

        type      socket             purpose
        base      SOCK_RDM           discovery: published while the node runs; receives introductions
        base + 1  SOCK_STREAM, ZMTP  the mailbox (ROUTER)
        base + 2  SOCK_STREAM, ZMTP  topics (XPUB)
        base + 3                     reserved

    `base` is `0x40000000 | hash & 0x3FFFFFFC`, so that outsiders cannot guess it in a secret mesh. The hash is the
    first four bytes, in network byte order, of SHA-256 over `covey tipc` and the mesh's name in UTF-8, or of the key
    that the secret derives for `tipc` and the mesh. The instance is the first four bytes of the node's uuid, in network
    byte order.
    """

    base: int
    """The type of the discovery service; those of the others follow it."""

    @classmethod
    def of(cls, mesh: str, secret: Secret | None = None) -> Self:
        """Return the names of a mesh."""
        open_digest = hashlib.sha256(_PURPOSE + mesh.encode()).digest()
        digest = open_digest if secret is None else secret.derive("tipc", mesh)
        return cls(_TYPE_BASE | int.from_bytes(digest[:4], "big") & _TYPE_MASK)

    @staticmethod
    def instance(uuid: UUID) -> int:
        """Return the instance that a node binds in each service; two nodes may share one."""
        return int.from_bytes(uuid.bytes[:4], "big")

    def announced(self, uuid: UUID) -> ServiceRange:
        """Return the service range that a node's discovery socket binds."""
        instance = self.instance(uuid)
        return ServiceRange(self.base, instance, instance)

    def mailbox(self, uuid: UUID, node: int = 0) -> str:
        """Return the endpoint of a node's ROUTER, for binding or, given its TIPC node, for connecting."""
        return str(ServiceAddress(self.base + _MAILBOX, self.instance(uuid), node))

    def topics(self, uuid: UUID, node: int = 0) -> str:
        """Return the endpoint of a node's XPUB, in the same way as `mailbox`."""
        return str(ServiceAddress(self.base + _TOPICS, self.instance(uuid), node))


def topics_beside(mailbox: str) -> str:
    """Return the endpoint of a node's XPUB, given that of its ROUTER. Raises EndpointError if that is no service."""
    address = parse(mailbox)
    if not isinstance(address, ServiceAddress):
        raise EndpointError(mailbox, "is not the address of a service")
    return str(replace(address, type=address.type - _MAILBOX + _TOPICS))


MAX_KNOWN = 4096
"""Maximum number of tracked services. The oldest one without an introduction is evicted; if there is none, new ones are
refused.
"""
MAX_EARLY = 256
"""Maximum number of introductions buffered before their sender is published; the oldest is evicted."""
INITIAL_RETRY_DELAY = 0.5
MAX_RETRY_DELAY = 30.0
ANSWER_GAP = 0.25
"""Minimum interval in seconds between introductions to one socket."""
MAX_DOWN = 4096
"""Maximum number of TIPC nodes that are remembered as unreachable."""
REPEAT = 1.0
"""Seconds after which the sighting of a present node is repeated."""
REPEATS_PER_SECOND = 500
"""Rate limit for repeated sightings. Above it, the interval grows."""


@dataclass(slots=True)
class _Neighbour:
    """One socket that is bound to our mesh's service."""

    instance: int
    sighting: Sighting | None = None
    """Set by its introduction."""
    sent_at: float = -inf
    retry_at: float = inf
    retry_delay: float = INITIAL_RETRY_DELAY


class TipcCore:
    """Receives publications, introductions and the time; returns introductions to send, and sightings."""

    def __init__(self, announcement: Announcement, codec: BeaconCodec, names: ServiceNames) -> None:
        self._announcement = announcement
        self._codec = codec
        self._names = names
        self._own: SocketAddress | None = None
        self._neighbours: dict[SocketAddress, _Neighbour] = {}
        self._unintroduced: dict[SocketAddress, None] = {}  # those without an introduction, oldest first
        self._early: BoundedTable[SocketAddress, Beacon] = BoundedTable(MAX_EARLY)
        self._sockets: dict[UUID, set[SocketAddress]] = {}
        self._down: BoundedTable[int, None] = BoundedTable(MAX_DOWN)
        self._repeat_at = inf
        self._retry_at = inf
        self._outgoing: deque[tuple[bytes, SocketAddress]] = deque()
        self._sightings: deque[Sighting] = deque()
        self.counts: Counter[str] = Counter()
        """Counts of services that were published, withdrawn, or refused as too many; and of introductions that were
        sent, decoded (`introduced`), or not (`foreign`).
        """

    def start(self, own: SocketAddress) -> None:
        """Set the address of our own discovery socket, which is published like the others'."""
        self._own = own

    # -- inputs

    def published(self, sender: SocketAddress, instance: int, now: float) -> None:
        """Record that a socket is bound to an instance of the mesh's service."""
        if sender == self._own or sender in self._neighbours:
            return
        if len(self._neighbours) >= MAX_KNOWN:
            self.counts["refused"] += 1
            if not self._unintroduced:
                return
            self.withdrawn(next(iter(self._unintroduced)))
        self.counts["published"] += 1
        neighbour = _Neighbour(instance)
        self._neighbours[sender] = neighbour
        self._unintroduced[sender] = None
        self._send_introduction(sender, neighbour, now)
        beacon = self._early.pop(sender, None)
        if beacon is not None:
            self._handle_introduction(sender, neighbour, beacon, now)

    def withdrawn(self, sender: SocketAddress) -> None:
        """Record that a socket is no longer bound."""
        neighbour = self._neighbours.pop(sender, None)
        self._early.pop(sender, None)
        self._unintroduced.pop(sender, None)
        if neighbour is None:
            return
        self.counts["withdrawn"] += 1
        if neighbour.sighting is None:
            return
        uuid = neighbour.sighting.uuid
        sockets = self._sockets[uuid]
        sockets.discard(sender)
        if not sockets:
            del self._sockets[uuid]
            lost = sender.node in self._down
            self._sightings.append(replace(neighbour.sighting, endpoint=None, out_of_reach=lost))

    def node_up(self, node: int) -> None:
        """Record that a node of the cluster is reachable."""
        self._down.pop(node, None)

    def node_down(self, node: int) -> None:
        """Record that a node of the cluster is unreachable; its sockets are withdrawn next."""
        self._down[node] = None

    def receive_datagram(self, data: bytes, sender: SocketAddress, now: float) -> None:
        """Handle a datagram that arrived at the discovery socket."""
        beacon = self._codec.decode(data)
        if not isinstance(beacon, Beacon) or beacon.port == 0:
            self.counts["foreign"] += 1
            return
        neighbour = self._neighbours.get(sender)
        if neighbour is not None:
            self._handle_introduction(sender, neighbour, beacon, now)
        else:
            self._early[sender] = beacon

    def handle_timeout(self, now: float) -> None:
        """Retry unanswered introductions, and repeat sightings."""
        if now >= self._retry_at:
            self._retry_at = inf
            for sender in self._unintroduced:
                neighbour = self._neighbours[sender]
                if now >= neighbour.retry_at:
                    self._send_introduction(sender, neighbour, now)
                self._retry_at = min(self._retry_at, neighbour.retry_at)
        if now >= self._repeat_at:
            self._repeat_at = now + self._interval()
            self._sightings.extend(known.sighting for known in self._neighbours.values() if known.sighting)

    # -- outputs

    @property
    def is_introduced(self) -> bool:
        """Whether all published services have sent their introduction."""
        return not self._unintroduced

    def next_timeout(self) -> float:
        """Return when `handle_timeout` is due, in monotonic seconds, or infinity for never."""
        return min(self._retry_at, self._repeat_at)

    def next_datagram(self) -> tuple[bytes, SocketAddress] | None:
        """Return the next datagram to send, with its destination."""
        return self._outgoing.popleft() if self._outgoing else None

    def next_sighting(self) -> Sighting | None:
        """Return the next sighting."""
        return self._sightings.popleft() if self._sightings else None

    # -- internals

    def _handle_introduction(
        self, sender: SocketAddress, neighbour: _Neighbour, beacon: Beacon, now: float
    ) -> None:
        if self._names.instance(beacon.uuid) != neighbour.instance or beacon.uuid == self._announcement.uuid:
            self.counts["foreign"] += 1
            return
        self.counts["introduced"] += 1
        self._unintroduced.pop(sender, None)
        if neighbour.sighting is not None:
            if neighbour.sighting.uuid == beacon.uuid and now >= neighbour.sent_at + ANSWER_GAP:
                self._send_introduction(sender, neighbour, now)
            return
        is_sealed = beacon.sequence is not None
        neighbour.sighting = Sighting(
            beacon.uuid,
            "tipc",
            self._names.mailbox(beacon.uuid, sender.node),
            public_key=beacon.public_key if is_sealed else None,
            claimed_key=None if is_sealed else beacon.public_key,
            source=format_node(sender.node),
        )
        self._sockets.setdefault(beacon.uuid, set()).add(sender)
        self._sightings.append(neighbour.sighting)
        self._repeat_at = min(self._repeat_at, now + self._interval())

    def _send_introduction(self, sender: SocketAddress, neighbour: _Neighbour, now: float) -> None:
        datagram = self._codec.encode(self._announcement, departing=False)
        self._outgoing.append((datagram, sender))
        self.counts["sent"] += 1
        neighbour.sent_at = now
        if neighbour.sighting is None:
            neighbour.retry_at = now + neighbour.retry_delay
            neighbour.retry_delay = min(2 * neighbour.retry_delay, MAX_RETRY_DELAY)
            self._retry_at = min(self._retry_at, neighbour.retry_at)

    def _interval(self) -> float:
        return max(REPEAT, len(self._neighbours) / REPEATS_PER_SECOND)
