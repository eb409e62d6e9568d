"""The result of decoding a datagram, tuple or stored record: a node, or why it is ignored."""

import enum
from uuid import UUID

from covey.util.values import Value


class Discard(enum.Enum):
    """Why a backend ignored something that it received."""

    MALFORMED = "malformed"
    """The first bytes are covey's, but the rest is invalid."""
    FOREIGN = "foreign"
    """It belongs to another protocol, mesh or secret."""


class Record(Value):
    """A node as described by a gossip network or a store."""

    uuid: UUID
    endpoint: str | None
    """None for a goodbye."""
    public_key: bytes | None = None
    """32 bytes, proven by the seal; in open meshes unproven."""
    sequence: int | None = None
    """Increases with each record of a node; None if records can be forged (open meshes)."""
