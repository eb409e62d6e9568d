"""What `Membership` needs from the node that it runs in."""

from collections.abc import Callable, Sequence
from math import inf
from uuid import UUID

from covey.discovery.announce.census import CensusRequest
from covey.discovery.announce.wire import Advertisement, DialBack, Notice
from covey.discovery.link_kinds import LinkKind
from covey.discovery.sighting import Place, Sighting

from .record import PeerRecord

PortReport = Callable[[OSError | None], None]


class MembershipHost:
    """Does the I/O that membership decides on. This base class has no connections, and admits every node."""

    is_protected = False
    clock: Callable[[], float]
    """Returns monotonic seconds."""

    @property
    def program(self) -> str:
        """This node's value of `HEADER_PROGRAM`."""
        return ""

    def wall_offset(self) -> float:
        """Return Unix time minus the clock."""
        return 0.0

    def flush(self) -> None:
        """Drain the queued actions, events and datagrams, and set the timer. Every input ends with this call."""

    def set_timer(self) -> None:
        """Only set the timer. Unlike `flush`, this may be called while another input is being handled."""

    # -- identity

    def admits(self, uuid: UUID, public_key: bytes | None) -> bool:
        """Whether a node that has proved its presence may use this UUID and key."""
        return True

    def permitted(self, advertisement: Advertisement, where: Sighting) -> Advertisement:
        """Return an advertisement without the groups and services that its node may not use."""
        return advertisement

    def is_local(self, host: str) -> bool:
        """Whether an address belongs to this machine, so that its ports need no check."""
        return True

    def link_kind_towards(self, host: str) -> LinkKind | None:
        """Return the kind of link that the route to an address takes; None if there is no route."""
        return LinkKind.CABLE

    # -- connections

    def check_port(self, place: Place, timeout: float, owner: UUID | None, report: PortReport) -> None:
        """Connect to a port, report the error or None, and flush. A port that is not `owner`'s counts as closed."""

    def check_path(self, place: Place, timeout: float, owner: UUID | None, report: PortReport) -> None:
        """Like `check_port`, but a path that loses full packets counts as closed too."""
        self.check_port(place, timeout, owner, report)

    def greet(self, sighting: Sighting) -> None:
        """Pass a sighting to the ZRE core, which connects to an unknown node."""

    def reach(self, uuid: UUID) -> None:
        """Connect to a node that has a record."""

    def has_incoming(self, uuid: UUID) -> bool:
        """Whether a node has a connection to this node's mailbox."""
        return False

    def has_unread(self, uuid: UUID) -> bool:
        """Whether messages of a node wait in this node's mailbox, even if its connection has ended."""
        return False

    def check_connection(self, record: PeerRecord) -> None:
        """Send PING over a peer's connection, and replace the connection if no reply comes."""

    def reroute(self, record: PeerRecord, *, only_topics: bool = False) -> None:
        """Replace the connections to a peer whose port has become reachable or unreachable, or whose relay fails."""

    def switch(self, record: PeerRecord, endpoint: str) -> None:
        """Replace the connections to a peer by ones to this endpoint, although they work."""

    def dial_back(self, caller: PeerRecord, request: DialBack) -> None:
        """Connect to a peer that cannot connect to this node."""

    def has_relays(self, besides: UUID | None = None) -> bool:
        """Whether any hub could relay a connection. With `besides`, only other hubs that know this node count."""
        return False

    def is_hub_of(self, uuid: UUID) -> bool:
        """Whether a member is registered at a hub that this node runs."""
        return False

    def ask_hubs(self, uuid: UUID, on_found: Callable[[], None], *, asks_peers: bool) -> None:
        """Ask the hubs for a node, and with `asks_peers` some peers that run one. `on_found` may be called twice."""

    # -- what the rest of the node knows

    def has_calls(self, uuid: UUID) -> bool:
        """Whether service calls to or from a peer are pending."""
        return False

    def published_at(self, uuid: UUID) -> float:
        """Return when a peer's topics last delivered a frame that had not waited for this node."""
        return -inf

    def seed_round_trip(self) -> float:
        """Return the seconds of a round trip to this node's seeds; 0 if none has answered."""
        return 0.0

    def census_for(self, request: CensusRequest) -> Sequence[UUID] | None:
        """Return the nodes that a new one should find; None if this node cannot tell."""
        return None

    # -- news

    def census_arrived(self) -> None:
        """Handle a member's list of the nodes that this one should find."""

    def handle_notice(self, notice: Notice, now: float) -> None:
        """Handle a known node's notice of one of the `OPAQUE_KINDS`. Raises ProtocolError if it is malformed."""

    def details_changed(self, uuid: UUID) -> None:
        """Handle a change of a peer's catalog details, which causes no event."""

    def replayed(self, source: str) -> None:
        """Handle a replayed announcement."""

    def verified(self, sighting: Sighting) -> None:
        """Handle an address or a goodbye that an announcement has proved."""

    def advertised(self, record: PeerRecord, advertisement: Advertisement) -> None:
        """Handle a peer's first or changed advertisement."""

    def path_timed(self, uuid: UUID) -> None:
        """Handle a new measurement of the round trip to a node."""

    def expect(self, uuid: UUID) -> None:
        """Handle a node that will probably enter soon."""

    def stop_expecting(self, uuid: UUID) -> None:
        """Handle a node that has entered, or will not."""

    def moved(self, uuid: UUID, endpoint: str) -> None:
        """Handle a peer's new address."""

    def relocated(self) -> None:
        """Handle the loss of one of this node's addresses."""
