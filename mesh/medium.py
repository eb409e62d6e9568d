"""The interface between a node and its discovery media."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol, TypeAlias
from uuid import UUID

from covey.discovery.beacon.codec import PORT
from covey.discovery.medium import Announcement, DiscoverySource, SightingSink
from covey.values import Value

if TYPE_CHECKING:
    from covey.discovery.announce.wire import AnnouncementSealing as AnnouncementSeal
    from covey.discovery.beacon.codec import BeaconCodec
    from covey.discovery.beacon.udp import Datagram
    from covey.discovery.etcd.records import RecordCodec
    from covey.discovery.relay.client import RelayClient
    from covey.discovery.relay.wire import HubSealing as RequestSeal
    from covey.discovery.sighting import Place
    from covey.discovery.tipc.core import ServiceNames

    from .events import ClusterEvent


class MediaCodecs(Protocol):
    """Creates codecs. Each medium has its own, whose sequence numbers start at the wall clock in microseconds."""

    def beacons(self) -> BeaconCodec:
        """Return a codec for datagrams, mDNS, gossip and introductions."""

    def announcements(self) -> AnnouncementSeal:
        """Return the codec that seals announcements."""

    def requests(self) -> RequestSeal:
        """Return the codec that seals what members ask of a hub."""

    def records(self) -> RecordCodec:
        """Return a codec for records in a store."""

    def tipc_names(self) -> ServiceNames:
        """Return the names of the mesh's services in a TIPC cluster."""


class ClusterEndpoints(Value):
    """The `tipc://` endpoints at which peers connect to a node."""

    mailbox: str
    topics: str


Medium: TypeAlias = Callable[[Announcement, SightingSink], DiscoverySource]
"""Creates a source of sightings, which the node enters and leaves."""


class ListeningMedium(ABC):
    """A `Medium` whose nodes also listen there, because they may have no IP connection."""

    @abstractmethod
    def __call__(self, announcement: Announcement, sink: SightingSink, /) -> DiscoverySource:
        """Create a source of sightings."""

    @abstractmethod
    def places(self, uuid: UUID) -> ClusterEndpoints:
        """Return the endpoints that a node binds."""

    @abstractmethod
    def reached_at(self, uuid: UUID, bound: str) -> ClusterEndpoints:
        """Return the endpoints at which peers connect to the node, given the endpoint that its mailbox got."""


class Surroundings(Value):
    """Facts about the node that media need besides its announcement."""

    interfaces: Sequence[str]
    """Names or addresses; empty for all suitable ones."""
    sealing: MediaCodecs | None
    """None in an open mesh."""
    mesh: str
    name: str = ""
    replayed: Callable[[str], None] | None = None
    """Called with the source of a recorded announcement that was sent again."""
    crowd: Callable[[], int] = lambda: 0
    """Returns the number of present peers."""
    overheard: Callable[[Datagram, Place], None] | None = None
    """Called with every datagram that reaches the beacon's port."""
    relays: Callable[[], RelayClient | None] = lambda: None
    """Returns what calls peers through hubs; None if relaying is forbidden."""
    report: Callable[[ClusterEvent], None] = lambda _: None
    """Called when machines or links of a TIPC cluster come or go."""
    port: int = PORT
    """UDP port of beacons."""
