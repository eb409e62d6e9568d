"""Mesh events: peers and their messages, TIPC cluster changes, and refused access."""

import enum
from collections.abc import Sequence
from typing import TypeAlias

from covey.util.values import Value

from .peer import ExitReason, Peer

_INTERNAL_PREFIX = b"\0covey "
"""Prefix of covey's internal whispers."""


def is_application_message(content: Sequence[bytes]) -> bool:
    """Whether a whisper or shout came from an application rather than from covey itself."""
    return not content or not content[0].startswith(_INTERNAL_PREFIX)


class Entered(Value):
    """A peer entered the mesh and can now receive messages."""

    peer: Peer


class Exited(Value):
    """A peer left the mesh or was declared dead."""

    peer: Peer
    reason: ExitReason
    failed: bool = False
    """Whether the peer said that its program ends because of an exception. A killed program says nothing."""


class Evasive(Value):
    """A peer is suspect: it has been silent for too long or its connection broke. It either recovers or exits."""

    peer: Peer


class Recovered(Value):
    """An evasive peer is responding again. Kept internal, because programs rely on the set of public events."""

    peer: Peer


class Restated(Value):
    """A peer has changed its details, which include maintenance and kept tags. Kept internal, too."""

    peer: Peer


class Joined(Value):
    """A peer joined a group."""

    peer: Peer
    group: str


class Left(Value):
    """A peer left a group."""

    peer: Peer
    group: str


class Offered(Value):
    """A peer offers a service."""

    peer: Peer
    service: str


class Withdrew(Value):
    """A peer no longer offers a service."""

    peer: Peer
    service: str


class Whisper(Value):
    """A message from a peer to this node alone."""

    peer: Peer
    frames: tuple[bytes, ...]

    @property
    def data(self) -> bytes:
        """The payload, with all frames concatenated."""
        return b"".join(self.frames)


class Shout(Value):
    """A message from a peer to a group that this node is in."""

    peer: Peer
    group: str
    frames: tuple[bytes, ...]

    @property
    def data(self) -> bytes:
        """The payload, with all frames concatenated."""
        return b"".join(self.frames)


class Missed(Value):
    """The reader was too slow: `count` events were dropped at this point in the stream."""

    count: int


class NodeUp(Value):
    """Another TIPC cluster node became reachable. Also reported for nodes that are reachable at startup."""

    node: str
    """The node's address as in `tipc://` endpoints: zone.cluster.node."""
    identity: str
    """The node's configured name; empty if the kernel does not report it."""


class NodeDown(Value):
    """A TIPC cluster node became unreachable, because its last link went down."""

    node: str
    identity: str


class LinkUp(Value):
    """A link from this machine to another TIPC cluster node came up."""

    node: str
    """The other node's address."""
    identity: str
    link: str
    """The link's name, `NODE:DEVICE-NODE:DEVICE`, this machine first; empty if the kernel does not report it."""


class LinkDown(Value):
    """A link to another node of the TIPC cluster broke, or was closed."""

    node: str
    identity: str
    link: str


class Offence(enum.Enum):
    """The kinds of refused access."""

    HANDSHAKE = "handshake"
    """A connection from a program that is not a member, or that violated the handshake."""
    EXPIRED = "expired"
    """A connection with an expired certificate."""
    REVOKED = "revoked"
    """A connection with a key or certificate that the authority revoked."""
    PERMISSION = "permission"
    """An action that a member's certificate, or this node's own, does not permit."""
    REPLAY = "replay"
    """A replayed announcement or sealed-group record."""
    TAMPERING = "tampering"
    """Traffic that was altered in transit or, on a connection, replayed or reordered."""
    REVOCATIONS = "revocations"
    """A revocation list that the authority did not sign."""


class Refused(Value):
    """Access was refused.

    A repeated attempt is reported at most every 10 s. After a burst, a node reports one refusal a second
    for each source, and ten in total.
    """

    offence: Offence
    source: str
    """The numeric source address, with the port if known."""
    who: str
    """The sender's authenticated name; empty if there is none."""
    reason: str
    count: int = 1
    """How often this happened since the last report."""
    total: int = 1
    """How often this kind of access was refused since the node started."""


ClusterEvent: TypeAlias = NodeUp | NodeDown | LinkUp | LinkDown
"""A kernel report on the machines of a TIPC cluster."""

type PeerEvent = Entered | Exited | Evasive | Joined | Left | Offered | Withdrew | Whisper | Shout
"""An event that concerns one peer."""

type Event = PeerEvent | Missed | ClusterEvent | Refused
"""Anything that `Node.events` yields."""

type AnyEvent = Event | Recovered | Restated
"""Anything that the parts of a node receive."""
