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
from math import inf
from types import MappingProxyType
from typing import TYPE_CHECKING
from uuid import UUID

from ..headers import HEADER_MESH, MAX_GROUPS

if TYPE_CHECKING:
    from covey.discovery.sighting import Sighting

    from ..events import Event
    from ..peer import ExitReason
    from .session import PeerSession

MAX_ENDPOINTS = 4
"""Maximum endpoints kept per peer."""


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

    session: PeerSession
    """The message counters; set as soon as there is a connection."""

    def __init__(self, uuid: UUID, endpoint: str, now: float, via: str = "hello") -> None:
        self.uuid = uuid
        self.endpoints = [endpoint]
        """Possible endpoints; the first is used."""
        self.public_key: bytes | None = None
        self.via = via
        self.name = ""
        self.headers: Mapping[str, str] = MappingProxyType({})
        self.groups: set[str] = set()
        self.services: frozenset[str] = frozenset()
        self.status = 0
        self.told = 0
        """The size of its HELLO in bytes; 0 until that arrives."""
        self.early: list[Event] = []
        """Messages received since its HELLO, buffered until this node can reach it."""
        self.early_bytes = 0
        self.state = PeerState.SIGHTED
        self.met_at = self.heard_at = now

        # announcements
        self.interval: float | None = None
        """Seconds between its announcements; None if it does not announce itself."""
        self.place: Sighting | None = None
        """The sighting with the source of its announcements."""
        self.is_silent = self.has_no_subscriptions = False
        """Whether it announced that it has published nothing so far, and that it subscribes to no topic."""
        self.subscriptions_unknown_since = inf
        """When its HELLO arrived, if it says neither there nor in announcements whether it subscribes."""

        # the connection
        self.link = LinkState.NONE
        self.link_since = now
        self.is_remote = False
        """Whether a router or firewall is in between, which may drop the connection silently."""
        self.tried: set[str] = set()
        self.awaits_hello = False
        """Whether it was a peer before it was connected, and its HELLO has not arrived yet."""
        self.is_pinged = False
        """Whether PING was sent since its last sign of life."""
        self.message_at = now
        """When its connection last delivered something or was checked."""
        self.answer_by = inf
        """Deadline for the reply to PING, after which the suspicion in `doubt` is confirmed."""
        self.checked_at = inf
        self.question = 0
        self.doubt: ExitReason | None = None
        self.elsewhere = ""

        # silence, for the failure detector
        self.pause = 0.0
        """Average seconds between the signs of life of a peer that does not announce itself."""
        self.beat_at = self.counted_from = self.asked_at = now
        """The last regular sign of life; the start of its silence, which is later if this process could not listen."""
        self.asked = 0
        """Queries sent since its last sign of life."""
        self.has_news = False
        """Whether to query it even if it is not silent, because the query carries our changed advertisement."""
        self.silent = 0
        """Consecutive unanswered probes."""
        self.is_open = False
        """Whether its port was open at the last probe."""
        self.said_goodbye = False
        self.suspected_at = self.due = self.deadline = self.probe_at = self.leaving_since = inf
        self.vouched_at = -inf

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
    def is_beyond(self) -> bool:
        """Whether it is off-link, so that neither node receives the other's broadcasts."""
        return self.interval is not None and self.via != "beacon"

    @property
    def is_calm(self) -> bool:
        """Whether it has no outstanding query, suspicion or goodbye."""
        return not (self.asked or self.has_news or self.is_evasive or self.leaving_since < inf)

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

    def add_endpoint(self, endpoint: str) -> None:
        """Add a possible endpoint; the newest few are kept."""
        if endpoint not in self.endpoints:
            del self.endpoints[MAX_ENDPOINTS - 1 :]
            self.endpoints.append(endpoint)

    def move_to(self, endpoint: str) -> None:
        """Use another endpoint from now on."""
        self.endpoints = [endpoint, *(one for one in self.endpoints[1:] if one != endpoint)]

    def turn_endpoints(self, now: float, rank: Callable[[Sequence[str]], list[str]] = list) -> None:
        """Switch to the best untried endpoint; start over once all have been tried."""
        self.tried.add(self.endpoint)
        if self.tried.issuperset(self.endpoints):
            self.tried = {self.endpoint}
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
