"""The interface through which `Connections` notifies and queries its node. `Runtime` implements it."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol
from uuid import UUID

if TYPE_CHECKING:
    import socket

    from covey.discovery.announce.announcer import Announcer
    from covey.discovery.announce.census import CensusRequest
    from covey.discovery.announce.listener import AnnouncementListener
    from covey.discovery.announce.wire import Advertisement, Notice
    from covey.discovery.sighting import Sighting
    from covey.messaging.events import SocketEvent

    from ..events import AnyEvent
    from ..peer import Peer
    from ..roster.keeper import RosterKeeper
    from ..zre.identity import OwnNode
    from .listener import PeerListener
    from .topics import NodeTopics


class AnnouncementChecks(Protocol):
    """The checks that the node's security mode applies to announcements, and its list of members."""

    roster: RosterKeeper | None

    def accept_comparison(self, sock: socket.socket) -> None:
        """Take ownership of a connection that has asked to compare lists of members."""

    def permitted(self, advertisement: Advertisement, where: Sighting) -> Advertisement:
        """Return an advertisement without the groups and services that its node may not use."""

    def report_replay(self, source: str) -> None:
        """Report a replayed announcement."""


class Owner(Protocol):
    """The node around `Connections`. It forwards each call, because it alone knows which of its lazy parts exist."""

    # -- parts

    @property
    def enforcer(self) -> AnnouncementChecks:
        """The part that applies the node's security mode."""

    def new_announcer(self, listener: AnnouncementListener) -> Announcer:
        """Return the announcer for the node's security mode."""

    def prepare_connections(self) -> tuple[PeerListener, NodeTopics, OwnNode]:
        """Return the listening sockets, the topics and this node's description for the first connection."""

    def connections_opened(self) -> None:
        """Handle the creation of the connection machinery."""

    # -- news

    def handle_event(self, event: AnyEvent) -> None:
        """Handle a peer event."""

    def introduce(self, peer: Peer) -> None:
        """Send a newly connected peer what announcements do not carry."""

    def details_changed(self, uuid: UUID) -> None:
        """Handle a peer's new details for the catalog, which cause no event."""

    def relayed_by(self, hub: UUID) -> None:
        """Handle a member that relays a new connection."""

    def census_arrived(self) -> None:
        """Handle a member's list of the nodes that this one should find."""

    def handle_notice(self, notice: Notice, now: float) -> None:
        """Handle a known node's notice of one of the `OPAQUE_KINDS`. Raises ProtocolError if it is malformed."""

    def handle_connection_event(self, event: SocketEvent) -> None:
        """Handle an event of an outgoing connection in a protected mesh."""

    # -- questions

    def census_for(self, request: CensusRequest) -> Sequence[UUID] | None:
        """Return the nodes that a new one should find; None if this node cannot tell."""

    def has_calls(self, uuid: UUID) -> bool:
        """Return whether service calls to or from a peer are pending."""

    def published_at(self, uuid: UUID) -> float:
        """Return when a peer's topics last delivered a frame that had not waited for this node."""

    def seed_round_trip(self) -> float:
        """Return the seconds of a round trip to this node's seeds; 0 if none has answered."""
