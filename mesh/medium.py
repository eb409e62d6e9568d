"""The interface between a node and its discovery backends ("media" in the API)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Protocol, TypeAlias
from uuid import UUID

from covey.discovery.beacon.codec import PORT
from covey.discovery.medium import Announcement, DiscoverySource, SightingSink
from covey.util.values import Value

if TYPE_CHECKING:
    import asyncio

    from covey.discovery.beacon.codec import BeaconCodec
    from covey.discovery.beacon.udp import Datagram
    from covey.discovery.etcd.records import RecordCodec
    from covey.discovery.relay.client import RelayClient
    from covey.discovery.relay.wire import HubSealing as RequestSeal
    from covey.discovery.sighting import Place
    from covey.discovery.tipc.core import ServiceNames
    from covey.transports.lookup import SocketAddress

    from .events import ClusterEvent


class MediaCodecs(Protocol):
    """A codec factory. Each backend has its own codecs, whose sequence numbers start at Unix time in microseconds."""

    rekeyed: asyncio.Event
    """Set when the mesh starts to seal with another secret. The node clears it, and renews its stored records."""

    def beacons(self) -> BeaconCodec:
        """Return a codec for datagrams, mDNS, gossip and introductions."""

    def requests(self) -> RequestSeal:
        """Return the codec that seals members' requests to a hub."""

    def records(self) -> RecordCodec:
        """Return a codec for records in a store."""

    def tipc_names(self) -> ServiceNames:
        """Return the names of the mesh's services in a TIPC cluster."""


class GossipUser:
    """The interface through which a gossip backend queries its node. These defaults are for use without a node."""

    def is_missing(self, uuid: UUID) -> bool:
        """Return whether a node is no peer, so that its tuple should be reported again."""
        return False

    def start_member_queries(self) -> None:
        """Start asking peers for the other members, unless a hub is connected."""


class ClusterEndpoints(Value):
    """The `tipc://` endpoints at which peers connect to a node."""

    mailbox: str
    topics: str


Medium: TypeAlias = Callable[[Announcement, SightingSink], DiscoverySource]
"""Creates a discovery source, which the node uses as a context manager."""


class ListeningMedium(ABC):
    """A `Medium` that also carries connections, because its nodes may have no IP connectivity."""

    @abstractmethod
    def __call__(self, announcement: Announcement, sink: SightingSink, /) -> DiscoverySource:
        """Create a source of sightings."""

    @abstractmethod
    def renewed(self) -> ListeningMedium:
        """Return a further medium to use after the mesh's secret has changed."""

    @abstractmethod
    def endpoints(self, uuid: UUID, bound: str = "") -> ClusterEndpoints:
        """Return the endpoints that a node binds; given its mailbox's `bound` endpoint, those that peers use."""


class RosterListener(Protocol):
    """Compares lists of members with the nodes that backends find, although their secrets differ."""

    def notice(self) -> bytes:
        """Return this node's notice; empty if it has none."""

    def heard_notice(self, notice: bytes, host: str) -> None:
        """Handle the notice of another node."""

    def hubs_unreadable(self, hubs: Sequence[SocketAddress]) -> None:
        """Handle a record of these hubs that this node cannot open."""


class DiscoveryContext(Value):
    """The settings and callbacks that a node gives its discovery backends, in addition to its announcement."""

    interfaces: Sequence[str]
    """The names or addresses of the interfaces to use; empty for all suitable ones."""
    sealing: MediaCodecs | None
    """Creates the codecs that seal announcements; None in an open mesh."""
    mesh: str
    name: str = ""
    replayed: Callable[[str], None] | None = None
    """Called with the source of a replayed announcement."""
    peer_count: Callable[[], int] = lambda: 0
    listen: Callable[[Sequence[Medium]], Awaitable[None]] | None = None
    """Makes the node listen at the endpoints of a further `ListeningMedium`."""
    overheard: Callable[[Datagram, Place], None] | None = None
    """Called with every datagram that reaches the beacon's port."""
    relays: Callable[[], RelayClient | None] = lambda: None
    """Returns the client that connects to peers through hubs; None if relaying is disabled."""
    exchange: Callable[[], GossipUser] = GossipUser
    """Returns the part that exchanges peers through gossip, which only nodes that use gossip create."""
    wants_hubs: bool = False
    """Whether to ask peers that are hubs for other nodes."""
    report: Callable[[ClusterEvent], None] = lambda _: None
    """Called when TIPC cluster nodes or links go up or down."""
    port: int = PORT
    """UDP port of beacons."""
    roster: RosterListener | None = None
    """Is told of nodes that may be members, but have another secret."""
