"""The description of a peer, and how long it may be silent (RFC 36)."""

from __future__ import annotations

import copyreg
import enum
from collections.abc import Mapping
from types import MappingProxyType
from typing import Literal, TypeAlias
from uuid import UUID

from msgspec import field

from covey.values import Value

EVASIVE_AFTER = 5.0
"""Seconds of silence after which a peer is evasive."""
EXPIRED_AFTER = 30.0
"""Seconds of silence after which a peer is gone."""


def _no_headers() -> Mapping[str, str]:
    return MappingProxyType({})


def _read_only(content: dict[object, object]) -> MappingProxyType[object, object]:
    return MappingProxyType(content)


# Python cannot copy or pickle a read-only view of a dict. Without this, it could not copy or pickle a `Peer` either,
# or any event that contains one.
copyreg.pickle(MappingProxyType, lambda view: (_read_only, (dict(view),)))


class Liveness(enum.StrEnum):
    """Whether a peer is there."""

    ALIVE = "alive"
    """It sent something recently."""
    EVASIVE = "evasive"
    """It is silent for too long, or its connection broke."""
    GONE = "gone"
    """It said goodbye or expired; only seen in events."""


ExitReason: TypeAlias = Literal[
    "goodbye",
    "withdrawn",  # TIPC reports that its process ended
    "out of reach",  # its machine is no longer in the TIPC cluster
    "expired",
    "link lost",
    "moved",  # a plain ZRE node has another address now
    "messages lost",
    "not responding",
    "restarted",
    "replaced",
    # only with pinned keys or an authority
    "unpinned",
    "revoked",
    "certificate expired",
    "certificate not kept",
    "no guest any more",
]
"""Why a peer is gone."""


class Peer(Value):
    """Another node of the mesh, as it was at one moment. Values with the same uuid are equal."""

    uuid: UUID
    name: str
    """Chosen by the peer; several peers may have the same name."""
    endpoint: str
    """The endpoint at which this node connects to it, `tcp://10.0.0.1:49152`."""
    headers: Mapping[str, str] = field(default_factory=_no_headers)
    """Sent by the peer when it entered; read only."""
    groups: frozenset[str] = frozenset()
    via: str = "hello"
    """The medium that found it first, or "hello" if it connected to this node first."""
    last_seen: float = 0.0
    """When it was last received or sighted. Seconds since the Unix epoch."""
    liveness: Liveness = Liveness.ALIVE
    public_key: bytes | None = None
    """Its proven CURVE key, 32 octets, in a protected mesh; else None."""
    services: frozenset[str] = frozenset()
    """The services that it offers."""
    relay: str = ""
    """The member through which this node reaches it, by name or address; empty if it is reached directly."""

    def __eq__(self, other: object) -> bool:
        return self.uuid == other.uuid if isinstance(other, Peer) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.uuid)


class Timings(Value):
    """The time limits of a node, in seconds. Users set `evasive` and `expired`; only tests set the others."""

    evasive: float = EVASIVE_AFTER
    """Silence after which a peer is evasive; also the time in which a broken connection must come back."""
    expired: float = EXPIRED_AFTER
    """Silence after which a peer is gone."""
    retry: float = 1.0
    """Time to connect to an endpoint before the peer's next one is tried."""
    departed: float = 3.0
    """Time for which sightings of a node that said goodbye are ignored, because they may be older than the goodbye."""
    foreign: float = 30.0
    """Time for which sightings of a node in another mesh are ignored."""
    leaving: float = 0.9
    """Longest time that leaving the mesh takes."""
    last_messages: float = 0.25
    """Time to read the last messages of a peer that left."""
    late: float = 0.25
    """Time by which a timer may be late in a process that keeps up."""
    secret_check: float = 5.0
    """Time between checks of the file of the mesh's secret."""
    certificate_check: float = 2.0
    """Time between checks of certificates against the wall clock, which may be changed at any time."""
    key_check: float = 10.0
    """Time between checks whether a key is in use on two machines, or this machine's key was removed."""
    new_secret: float = 3.0
    """Time until announcements are sealed with the secret of a new revocation list, so that all members have it."""

    def __post_init__(self) -> None:
        """Check the values that users set."""
        if not 0 < self.evasive <= self.expired:
            raise ValueError(f"0 < evasive ({self.evasive}) <= expired ({self.expired}) must hold")

    @property
    def ping(self) -> float:
        """Silence after which PING is sent, so that the answer can arrive before the peer is evasive."""
        return self.evasive * 0.8
