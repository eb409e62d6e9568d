"""The record of one other node, connected or not.

::

    SIGHTED ── known and reached ──► ALIVE ◄── heard ── EVASIVE
       │                               └─── silence ──►───┘ │
       └────────────► GONE ◄───────────┴────────────────────┘

A SIGHTED node has been reported by a discovery backend, or has contacted this node. It becomes a peer once it
has introduced itself, by HELLO or a verified announcement, and accepts connections from this node.
`failure_detector.py` decides when it is EVASIVE or GONE.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from math import inf
from types import MappingProxyType
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.wire import Suspicion
from covey.rate_limits import TokenBucket

from ..headers import HEADER_MESH, MAX_GROUPS
from .actions import Evidence
from .path import Datagrams, Path

if TYPE_CHECKING:
    from covey.discovery.sighting import Sighting

    from ..events import Event
    from ..peer import ExitReason
    from .session import PeerSession

MAX_ENDPOINTS = 4
"""Maximum endpoints kept per peer."""
_REPORT_LIMIT = (4.0, 256.0)
"""Rate per second and burst of one member's reports. A hub may lose many clients at once."""


class PeerState(enum.Enum):
    """The state of a node, as in the diagram above."""

    SIGHTED = "sighted"
    ALIVE = "alive"
    EVASIVE = "evasive"
    GONE = "gone"


class LinkState(enum.Enum):
    """The state of our connection to a peer."""

    NONE = "none"
    CONNECTING = "connecting"
    """Not yet established at the current endpoint."""
    UP = "up"
    LOST = "lost"
    """Broken, and being re-established."""


class PeerRecord:
    """The record of one node. All times are monotonic seconds."""

    # Identity and advertised state.
    public_key: bytes | None = None
    name = ""
    headers: Mapping[str, str] = MappingProxyType({})
    services: frozenset[str] = frozenset()
    details = ""
    """What it states for the catalog, undecoded."""
    status = 0
    state = PeerState.SIGHTED
    hello_size = 0
    """The size of its HELLO in bytes; 0 until that arrives."""
    early_bytes = 0

    # Announcements.
    interval: float | None = None
    """Seconds between its announcements; None if it does not announce itself."""
    probe_interval = 0.0
    """Seconds between the pings that it exchanges with its ring neighbours; 0 if it is not on the ring."""
    place: Sighting | None = None
    """The sighting with the source of its announcements."""
    is_silent = has_no_subscriptions = False
    """Whether it announced that it has published nothing so far, and that it subscribes to no topic."""
    sends_subscription_flag = False
    """Whether its connection carries `has_no_subscriptions`, which then overrides possibly older announcements."""
    subscriptions_unknown_since = inf
    """When its HELLO arrived, if it says neither there nor in announcements whether it subscribes."""

    # The connection.
    session: PeerSession
    """The message counters; set as soon as there is a connection."""
    link = LinkState.NONE
    is_remote = False
    """Whether a router or firewall is in between, which may drop the connection silently."""
    awaits_hello = False
    """Whether it was a peer before it was connected, and its HELLO has not arrived yet."""
    is_pinged = False
    """Whether PING was sent since it was last heard."""
    answer_by = checked_at = inf
    """When a missing reply to PING confirms `check_reason`, and when that PING was sent."""
    check_ping = 0
    had_outage = False
    """Whether it was silent everywhere since its last reply to PING. TCP has then backed off for as long again."""
    check_reason: ExitReason | None = None
    elsewhere = ""
    endpoint_rounds = 0
    """The number of rounds in which none of its endpoints could be reached."""

    # Monitoring.
    is_on_ring = is_neighbour = False
    estimated_interval = sighted_at = 0.0
    """The mean interval and the time of the last sighting, for a peer that does not announce itself."""
    due = inf
    """When the failure detector checks it next."""
    awaited_since = inf
    """Since when its connection has been waiting for a reply."""
    needs_ping = False
    """Whether to ping it even if it is not silent."""
    pinged_at = suspected_at = reported_at = goodbye_at = detoured_at = -inf
    steadiness = 0
    """How regularly it has pinged this node, as it does if it takes this node for a neighbour."""
    is_shown_evasive = False
    """Whether applications have been told that it is evasive, which `evasive=` may delay."""

    # The current suspicion, which `clear_suspicion` resets.
    pings = failed_probes = greetings = 0
    """Unanswered pings, consecutive unanswered probes, and probes that it has answered."""
    evidence: Evidence | None = None
    """The result of the last probe."""
    report: Suspicion | None = None
    """What other members have reported about it."""
    reporters: tuple[UUID | str, ...] = ()
    was_reported_by_us = False
    has_hung_up = False
    """Whether its connections to the hubs have ended."""
    is_check_brief = False
    """Whether its port probe is postponed, because a second report would make it unnecessary."""
    deadline = probe_at = report_stall_at = leaving_since = inf
    indirect_ack_at = -inf

    def __init__(self, uuid: UUID, endpoint: str, now: float, via: str = "hello") -> None:
        self.uuid = uuid
        self.path = Path(uuid)
        self.endpoints = [endpoint]
        """Possible endpoints; the first is used."""
        self.tried: set[str] = set()
        self.via = via
        self.groups: set[str] = set()
        self.early: list[Event] = []
        """Messages received since its HELLO, buffered until this node can reach it."""
        self.met_at = self.heard_at = self.link_since = now
        self.message_at = now
        """When its connection last delivered something or was checked."""
        self.silent_since = now
        """The start of its silence, which is later than `heard_at` if this node was not listening for it."""

    @property
    def endpoint(self) -> str:
        """The endpoint in use."""
        return self.endpoints[0]

    @property
    def is_ready(self) -> bool:
        """Whether it is a peer: it has proved its presence and is not gone."""
        return self.state is PeerState.ALIVE or self.state is PeerState.EVASIVE

    @property
    def is_evasive(self) -> bool:
        """Whether it has been silent for too long."""
        return self.state is PeerState.EVASIVE

    @property
    def is_connected(self) -> bool:
        """Whether there is a connection to it, or one is being made."""
        return self.link is not LinkState.NONE

    @property
    def speaks_covey(self) -> bool:
        """Whether it is a covey node, which supports GOODBYE and answers queries."""
        return HEADER_MESH in self.headers

    @property
    def is_off_link(self) -> bool:
        """Whether it is off-link, so that neither node receives the other's broadcasts."""
        return self.path.datagrams is Datagrams.UDP or self.path.datagrams is Datagrams.HUB

    @property
    def is_on_tipc(self) -> bool:
        """Whether it is reached over TIPC, and so has no TCP port to probe."""
        return self.endpoint.startswith("tipc://")

    # -- suspicion

    @property
    def is_calm(self) -> bool:
        """Whether it has no outstanding ping, suspicion or goodbye."""
        return not self.needs_ping and self.is_routine and self.state is not PeerState.EVASIVE

    @cached_property
    def report_limit(self) -> TokenBucket:
        """Limits the checks that its reports start, because each makes every node ping a peer."""
        return TokenBucket(*_REPORT_LIMIT)

    @property
    def is_suspect(self) -> bool:
        """Whether it is evasive, or a report about it is being verified."""
        return self.is_evasive or (self.is_ready and self.report is not None)

    @property
    def is_routine(self) -> bool:
        """Whether the next ping is the first, and no report or goodbye prompted it."""
        return not self.pings and self.report is None and self.leaving_since == inf

    @property
    def has_open_ping(self) -> bool:
        """Whether it has to be pinged regardless of how long it has been silent."""
        return self.needs_ping or not self.is_routine

    @property
    def is_open(self) -> bool:
        """Whether its port was open at the last probe."""
        return self.evidence is Evidence.ACCEPTS or self.evidence is Evidence.GREETS

    @property
    def is_link_broken(self) -> bool:
        """Whether its connection to this node or to the hubs has broken."""
        return self.link is LinkState.LOST or self.has_hung_up

    @property
    def is_left_to_hub(self) -> bool:
        """Whether the hub that forwards its datagrams is the only source of evidence about it."""
        return self.path.hub is not None and not self.is_neighbour and not self.is_connected

    @property
    def is_left_to_neighbours(self) -> bool:
        """Whether it is reported as stalled, and only its neighbours need to hold connections to its port."""
        return self.report is Suspicion.STALLED and not self.is_neighbour and not self.is_connected

    def describe(self) -> str:
        """Return what is known about its silence, for the log."""
        probe = "no probe" if self.evidence is None else f"last probe: {self.evidence.value}"
        reporters = ", ".join(map(str, self.reporters)) or "nobody"
        return (
            f"path {self.path.text}, connection {self.link.value}, {self.pings} pings unanswered, "
            f"{self.failed_probes} probes failed, {probe}, reported by {reporters}"
        )

    def clear_suspicion(self) -> None:
        """Forget all pings, probes and reports, because it was heard."""
        self.pings = self.failed_probes = self.greetings = 0
        self.evidence = self.report = None
        self.reporters = ()
        self.was_reported_by_us = self.has_hung_up = self.is_check_brief = False
        self.deadline = self.probe_at = self.report_stall_at = self.leaving_since = inf
        self.indirect_ack_at = -inf

    # -- groups

    def join(self, group: str, status: int) -> bool:
        """Add a group; return whether it is new and within the limit."""
        self.status = status
        if group in self.groups or len(self.groups) >= MAX_GROUPS:
            return False
        self.groups.add(group)
        return True

    def leave(self, group: str, status: int) -> bool:
        """Remove a group; return whether it was there."""
        self.status = status
        known = group in self.groups
        self.groups.discard(group)
        return known

    # -- endpoints

    def link_changed(self, link: LinkState, now: float) -> None:
        """Set the state of the connection."""
        self.link = link
        self.link_since = now
        if link is LinkState.UP:
            self.endpoint_rounds = 0

    def add_endpoint(self, endpoint: str) -> None:
        """Add a possible endpoint; the newest few are kept."""
        if endpoint not in self.endpoints:
            del self.endpoints[MAX_ENDPOINTS - 1 :]
            self.endpoints.append(endpoint)
            self.endpoint_rounds = 0

    def move_to(self, endpoint: str) -> None:
        """Use another endpoint from now on."""
        self.endpoints = [endpoint, *(known for known in self.endpoints[1:] if known != endpoint)]

    def turn_endpoints(self, now: float, rank: Callable[[Sequence[str]], list[str]] = list) -> None:
        """Switch to the best untried endpoint; start over once all have been tried."""
        self.tried.add(self.endpoint)
        if self.tried.issuperset(self.endpoints):
            self.tried = {self.endpoint}
            self.endpoint_rounds += 1
        ranked = rank(self.endpoints)
        self.endpoints = sorted(ranked or self.endpoints, key=self.tried.__contains__)
        self.link_since = now


_STATUSES = 1 << 32


class OwnGroups:
    """The groups of this node, and the number of their changes.

    Attributes:
        status: joins and leaves so far, modulo 2^32. ZRE sends it modulo 256.
    """

    def __init__(self) -> None:
        self.groups: set[str] = set()
        self.status = 0

    def join(self, group: str) -> bool:
        """Join a group; return False if the node is already in it."""
        is_new = group not in self.groups
        self.groups.add(group)
        self.status = (self.status + is_new) % _STATUSES
        return is_new

    def leave(self, group: str) -> bool:
        """Leave a group; return False if the node is not in it."""
        is_known = group in self.groups
        self.groups.discard(group)
        self.status = (self.status + is_known) % _STATUSES
        return is_known
