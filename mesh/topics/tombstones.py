"""Remembers which topics nodes have forgotten, for keepers that were away.

A node that forgets a topic says so in a tombstone, the frame FORGOT. Some subscribers hold it, and pass it on unchanged
to keepers that come later. Where nodes have keys of their own, the tombstone is signed, so it can only delete what its
author published.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from struct import Struct
from typing import NamedTuple, Protocol
from uuid import UUID

from ..peer import Peer
from .wire import Kind

_MAX_TOMBSTONES, _MAX_BYTES = 10_000, 16 << 20
"""Statements that a node holds, and their octets; beyond that, the oldest are removed."""
_PURPOSE = "forgot 1"
_HEAD = Struct("!BQ16s")
_LENGTH = Struct("!H")


class Signatures(Protocol):
    """The part of a mode of trust that proves who said something."""

    def sign(self, purpose: str, message: bytes) -> bytes:
        """Return the proof that this node says a message."""
        ...

    def signer_of(self, uuid: UUID, proof: bytes, purpose: str, message: bytes) -> bytes | None:
        """Return the public key of a node if it is a member and made this proof; else None."""
        ...


class Tombstone(NamedTuple):
    """A node keeps nothing of a topic any more that it published until a time, in nanoseconds since 1970."""

    publisher: UUID
    topic: bytes
    until: int
    frame: bytes


class TombstoneLog:
    """Makes the tombstones of one node, checks those of others, and holds both.

    Args:
        uuid: of the node.
        signatures: None if nodes have no keys of their own.
        on_foreign: called when the tombstone of another node is added.
    """

    def __init__(
        self,
        uuid: UUID | None = None,
        signatures: Signatures | None = None,
        on_foreign: Callable[[], object] = lambda: None,
    ) -> None:
        self._on_foreign = on_foreign
        self.uuid = uuid or UUID(int=0)
        self._signatures = signatures
        self._held: OrderedDict[tuple[UUID, bytes], Tombstone] = OrderedDict()
        self._bytes = 0

    @property
    def is_signed(self) -> bool:
        """Whether nodes prove their identity, with a certificate or a pinned key."""
        return self._signatures is not None

    def entries(self) -> list[Tombstone]:
        """Return the tombstones that are held, the oldest first."""
        return list(self._held.values())

    def create(self, topic: bytes, until: int) -> bytes:
        """Hold the tombstone that this node has forgotten a topic, and return its frame."""
        head = _HEAD.pack(Kind.FORGOT, until, self.uuid.bytes)
        if self._signatures is not None:
            proof = self._signatures.sign(_PURPOSE, head + topic)
            head += _LENGTH.pack(len(proof)) + proof
        self._hold(tombstone := Tombstone(self.uuid, topic, until, head + topic))
        return tombstone.frame

    def accept(self, frame: bytes, sender: Peer, may_hear: Callable[[Peer, bytes], bool]) -> Tombstone | None:
        """Hold and return the tombstone in a frame, unless it is known, not proven or not permitted.

        Args:
            frame: of the kind FORGOT.
            sender: the peer that sent it, which need not be its author.
            may_hear: returns whether a node may publish on a topic, and this node receive it.

        Raises:
            ValueError, struct.error: the frame is malformed.
        """
        _, until, uuid = _HEAD.unpack_from(frame)
        publisher, head, topic, proof = UUID(bytes=uuid), frame[: _HEAD.size], frame[_HEAD.size :], b""
        if self._signatures is not None:
            end = _LENGTH.size + int.from_bytes(topic[: _LENGTH.size])
            proof, topic = topic[_LENGTH.size : end], topic[end:]
        known = self._held.get((publisher, topic))
        if known is not None and known.until >= until:
            return None
        if self._signatures is not None:
            key = self._signatures.signer_of(publisher, proof, _PURPOSE, head + topic)
            if key is None or not may_hear(Peer(publisher, "", sender.endpoint, public_key=key), topic):
                return None
        topic.decode()  # else every node that gets it later would close its connection to this one
        self._hold(tombstone := Tombstone(publisher, topic, until, frame))
        self._on_foreign()
        return tombstone

    def _hold(self, tombstone: Tombstone) -> None:
        former = self._held.pop((tombstone.publisher, tombstone.topic), None)
        self._held[tombstone.publisher, tombstone.topic] = tombstone
        self._bytes += _size(tombstone) - (0 if former is None else _size(former))
        while len(self._held) > _MAX_TOMBSTONES or self._bytes > _MAX_BYTES:
            self._bytes -= _size(self._held.popitem(last=False)[1])


def _size(tombstone: Tombstone) -> int:
    return len(tombstone.topic) + len(tombstone.frame)
