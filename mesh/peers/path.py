"""The path to one node: how its datagrams and its connections travel. Only this module changes a path.

A path outlives its peer, because a node that needed a hub will probably need one again. Every transition is logged at
debug level.
"""

import enum
from collections.abc import Mapping
from math import inf
from types import MappingProxyType
from uuid import UUID

from covey.discovery.sighting import Place, Sighting
from covey.util.logs import get_logger
from covey.util.values import Value

from .meeting import Meeting, MeetingStep, after
from .path_timing import PathTiming

_log = get_logger(__name__)
MAILBOX = 0
TOPICS = 1
"""The relay protocol's numbers for the two connections to a node."""
_MAX_SIGHTINGS = 4
"""Maximum number of endpoints at which a lost node is looked for. Each attempt tries all of them."""
_UDP_RETURNS = 2
"""How often this node tries to move a peer's datagrams from a hub back to UDP. It takes two, because a datagram that is
still on its way through the hub can undo the first move."""


class Datagrams(enum.StrEnum):
    """How a node's datagrams arrive."""

    NONE = "none"
    """No datagrams arrive: the node is lost or not met yet, or is heard only over a connection."""
    LINK = "link"
    """Datagrams arrive by UDP, including the node's broadcasts."""
    UDP = "udp"
    HUB = "hub"


class Route(enum.StrEnum):
    """How this node connects to a node's mailbox."""

    UNKNOWN = "unknown"
    DIRECT = "direct"
    BLOCKED = "blocked"
    """The node's port is unreachable, so a connection will have to be dialed back or relayed."""
    DIAL_BACK = "dial-back"
    RELAYED = "relayed"


class Cause(enum.StrEnum):
    """The events that change a `Route`."""

    PORT_OPEN = "its port is open"
    PORT_BLOCKED = "its port is unreachable"
    DIALED_BACK = "it has dialed back"
    RELAYED = "a hub relays the connection"
    LOST = "it is gone"


_UNKNOWN, _DIRECT, _BLOCKED, _DIAL_BACK, _RELAYED = Route
# fmt: off
_TRANSITIONS = {
    # from               UNKNOWN     DIRECT      BLOCKED     DIAL_BACK   RELAYED
    Cause.PORT_OPEN:    (_DIRECT,    _DIRECT,    _DIRECT,    _DIRECT,    _DIRECT),
    Cause.PORT_BLOCKED: (_BLOCKED,   _BLOCKED,   _BLOCKED,   _DIAL_BACK, _RELAYED),
    Cause.DIALED_BACK:  (_DIAL_BACK, _DIAL_BACK, _DIAL_BACK, _DIAL_BACK, _DIAL_BACK),
    Cause.RELAYED:      (_RELAYED,   _RELAYED,   _RELAYED,   _RELAYED,   _RELAYED),
    Cause.LOST:         (_UNKNOWN,   _UNKNOWN,   _BLOCKED,   _BLOCKED,   _BLOCKED),
}
# fmt: on
_COLUMNS = {state: column for column, state in enumerate(Route)}


class Relay(Value):
    """The hub that carries a connection."""

    uuid: UUID | None
    host: str


class Path:
    """What this node knows about reaching another one. All times are monotonic seconds."""

    meeting = Meeting.IDLE
    hub: UUID | None = None
    """The hub that forwards the node's datagrams."""
    udp_returns = 0
    """How many more times this node may move the datagrams from a hub back to UDP. Without a limit, the path would
    flap."""
    connections = Route.UNKNOWN
    is_indirect = False
    """Whether the node's port is unreachable."""
    was_open = False
    """Whether the node's port has been open since it was met."""
    loses_full_packets = False
    """Whether the node's port counts as unreachable because only small packets arrive there."""
    relays: Mapping[int, Relay] = MappingProxyType({})
    """The hub of each relayed connection, by target (`MAILBOX` or `TOPICS`)."""
    reversed_targets: frozenset[int] = frozenset()
    """The connections that the node has dialed back. They may use any of its links, and stay there when its port
    opens."""
    failure: OSError | None = None
    """Why the last attempt to connect failed."""
    text = "none/unknown"
    """The states of the datagrams and the connections, as `Peer.path` shows them."""

    sightings: tuple[Sighting, ...] = ()
    """One sighting for each of the node's endpoints, the newest first."""
    is_manual = False
    """Whether the application has named the node, so that no backend will report it again."""
    on_link: Place | None = None
    """The node's address on the link, if it was last heard there."""
    lost_at = -inf
    """When the node was last a peer."""
    reported_at = -inf
    """When a backend or member last suggested that the node is alive."""
    dialed_us_at = -inf
    """When the other node last said that it is connecting to this one."""
    dialed_back_at = -inf
    """When the node last answered a dial-back, directly or through a hub. The handshake follows."""

    def __init__(self, uuid: UUID) -> None:
        self.uuid = uuid
        self.datagrams = Datagrams.NONE
        self.timing = PathTiming()

    @property
    def is_direct(self) -> bool:
        """Whether neither the node's datagrams nor its connections need help."""
        return self.hub is None and not self.is_indirect

    @property
    def has_fallen_back(self) -> bool:
        """Whether a hub relays the node's connections, or is about to, because their direct path has failed."""
        needs_hub = bool(self.relays) or self.loses_full_packets
        return self.was_open and self.is_indirect and needs_hub

    def heard_by(self, datagrams: Datagrams, hub: UUID | None = None) -> None:
        """Record how the node's datagrams arrive now."""
        if (datagrams, hub) == (self.datagrams, self.hub):
            return
        _log.debug("%s: datagrams %s -> %s %s", self.uuid, self.datagrams, datagrams, hub or "")
        leaves_hub = self.hub is not None and hub is None
        if leaves_hub and not self.is_indirect:
            self.udp_returns = max(0, self.udp_returns - 1)
        self.datagrams = datagrams
        self.hub = hub
        self._describe()

    def change(self, cause: Cause) -> None:
        """Change `connections` as `_TRANSITIONS` prescribes for a cause."""
        state = _TRANSITIONS[cause][_COLUMNS[self.connections]]
        if cause is Cause.PORT_OPEN:
            self.failure = None
            self.was_open = True
            self.loses_full_packets = False
        elif cause is Cause.PORT_BLOCKED:
            self.udp_returns = _UDP_RETURNS
        if state is not self.connections:
            _log.debug("%s: connections %s -> %s: %s", self.uuid, self.connections, state, cause)
            self.connections = state
            self.is_indirect = state not in (Route.UNKNOWN, Route.DIRECT)
            self._describe()

    def attempt(self, attempt: MeetingStep) -> None:
        """Advance `meeting` by one step of the table in `meeting.py`."""
        stage = after(self.meeting, attempt)
        if stage is not self.meeting:
            _log.debug("%s: meeting %s -> %s: %s", self.uuid, self.meeting, stage, attempt)
            self.meeting = stage

    def _describe(self) -> None:
        self.text = f"{self.datagrams}/{Route.RELAYED if self.relays else self.connections}"

    def connected(self, target: int, relay: Relay | None, *, is_direct: bool) -> None:
        """Record the route of a new connection. Only the mailbox's route decides how later ones are tried."""
        self.failure = None
        if relay != self.relays.get(target):
            hub = None if relay is None else (relay.uuid or relay.host)
            _log.debug("%s: relay of connection %d -> %s", self.uuid, target, hub)
        relays = dict(self.relays)
        relays.pop(target, None)
        if relay is not None:
            relays[target] = relay
        self.relays = relays
        is_dialed_back = relay is None and not is_direct
        self.reversed_targets -= {target}
        if is_dialed_back:
            self.reversed_targets |= {target}

        if is_direct:
            self.change(Cause.PORT_OPEN)
        elif target == MAILBOX:
            self.change(Cause.DIALED_BACK if relay is None else Cause.RELAYED)
        self._describe()

    def switched(self) -> None:
        """Record that all connections to the node are being replaced by ones to an open port."""
        self.reversed_targets = frozenset()
        self.change(Cause.PORT_OPEN)

    def lost_full_packets(self) -> None:
        """Record that connections must avoid the node's port, although their handshakes succeed there."""
        self.loses_full_packets = True

    def set_failure(self, failure: OSError | None) -> None:
        """Record the result of an attempt to connect. The route is unchanged, because the node may just be dead."""
        # Drop the traceback, which would keep the attempt's frames and socket alive.
        self.failure = None if failure is None else failure.with_traceback(None)

    def tried_hubs(self) -> None:
        """Record that the node was queried through hubs because it was silent."""
        self.udp_returns = _UDP_RETURNS

    def uses(self, hub: UUID) -> bool:
        """Whether a hub carries the node's datagrams or one of its connections."""
        return self.hub == hub or any(relay.uuid == hub for relay in self.relays.values())

    def is_only_through(self, hub: UUID) -> bool:
        """Whether a hub carries the node's datagrams and all of its connections."""
        if self.hub != hub:
            return False
        needs_relay = self.connections in (Route.BLOCKED, Route.RELAYED)
        return needs_relay and all(relay.uuid == hub for relay in self.relays.values())

    def close(self) -> None:
        """Reset the path, because the node's record is being removed."""
        self.was_open = False
        self.loses_full_packets = False
        self.relays = {}
        self.reversed_targets = frozenset()
        self.attempt(MeetingStep.END)
        self.heard_by(Datagrams.NONE)
        self.change(Cause.LOST)

    def sighted(self, sighting: Sighting) -> None:
        """Add an endpoint at which to look for the node."""
        others = [other for other in self.sightings if other.endpoint != sighting.endpoint]
        brief = Sighting(self.uuid, sighting.via, sighting.endpoint, sighting.public_key)
        self.sightings = (brief, *others)[:_MAX_SIGHTINGS]
        self.is_manual |= sighting.via == "manual"

    def reported(self, now: float) -> None:
        """Record a hint that the node is alive."""
        self.reported_at = now

    def dialed_us(self, now: float) -> None:
        """Record that the other node is connecting to this one."""
        self.dialed_us_at = now

    def lost(self, on_link: Place | None, now: float) -> None:
        """Record that the node has exited without a goodbye."""
        self.on_link = on_link
        self.lost_at = now

    def dialed_back(self, now: float) -> None:
        """Record that the node has answered a dial-back for its mailbox."""
        self.dialed_back_at = now
