"""Tombstones record which topics nodes have forgotten, for keepers that were away at the time.

A node that forgets a topic sends a tombstone. Some subscribers hold it and forward it unchanged to
keepers that connect later. Where nodes have their own keys, it is signed, so it can only delete what its author
published.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from struct import Struct
from typing import NamedTuple, Protocol
from uuid import UUID

from ..peer import Peer
from .wire import Kind

_MAX_TOMBSTONES = 10_000
_MAX_BYTES = 16 << 20
"""The number and total size of the tombstones that a node holds. Beyond that, the oldest are evicted."""
_PURPOSE = "forgot 1"
_HEAD = Struct("!BQ16s")
_LENGTH = Struct("!H")


class Signatures(Protocol):
    """The part of a trust mode that signs and verifies messages."""

    def sign(self, purpose: str, message: bytes) -> bytes:
        """Return this node's signature of a message, with whatever else is needed to verify it."""
        ...

    def signer_of(self, uuid: UUID, proof: bytes, purpose: str, message: bytes) -> bytes | None:
        """Return the public key of a node if it is a member and the proof is valid, otherwise None."""
        ...


class Tombstone(NamedTuple):
    """A node has deleted what it published on a topic up to the timestamp `until`."""

    publisher: UUID
    topic: bytes
    until: int
    frame: bytes


class TombstoneLog:
    """Creates this node's tombstones, verifies those of others, and holds both.

    Args:
        uuid: identifies this node.
        signatures: signs and verifies tombstones; None if nodes have no keys of their own.
        on_foreign: called when another node's tombstone is added.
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
        """Return all tombstones, oldest first."""
        return list(self._held.values())

    def create(self, topic: bytes, until: int) -> bytes:
        """Add a tombstone of this node, and return its frame."""
        head = _HEAD.pack(Kind.TOMBSTONE, until, self.uuid.bytes)
        if self._signatures is not None:
            proof = self._signatures.sign(_PURPOSE, head + topic)
            head += _LENGTH.pack(len(proof)) + proof
        tombstone = Tombstone(self.uuid, topic, until, head + topic)
        self._hold(tombstone)
        return tombstone.frame

    def accept(
        self, frame: bytes, sender: Peer, may_receive: Callable[[Peer, bytes], bool]
    ) -> Tombstone | None:
        """Add and return the tombstone in a TOMBSTONE frame, unless it is known, unverified or not permitted.

        Args:
            frame: the received frame.
            sender: the peer that sent it, which need not be its author.
            may_receive: returns whether a node may publish on a topic and this node may receive it.

        Raises:
            ValueError, struct.error: the frame is malformed.
        """
        _, until, uuid = _HEAD.unpack_from(frame)
        publisher = UUID(bytes=uuid)
        head = frame[: _HEAD.size]
        topic = frame[_HEAD.size :]
        proof = b""
        if self._signatures is not None:
            end = _LENGTH.size + int.from_bytes(topic[: _LENGTH.size])
            proof = topic[_LENGTH.size : end]
            topic = topic[end:]

        known = self._held.get((publisher, topic))
        if known is not None and known.until >= until:
            return None  # The one that is held deletes at least as much.
        if self._signatures is not None:
            key = self._signatures.signer_of(publisher, proof, _PURPOSE, head + topic)
            if key is None:
                return None
            # The sender may only be forwarding it, so its author's permissions count.
            author = Peer(publisher, "", sender.endpoint, public_key=key)
            if not may_receive(author, topic):
                return None

        topic.decode()  # If we forwarded invalid UTF-8, the receivers would disconnect us.
        tombstone = Tombstone(publisher, topic, until, frame)
        self._hold(tombstone)
        self._on_foreign()
        return tombstone

    def _hold(self, tombstone: Tombstone) -> None:
        previous = self._held.pop((tombstone.publisher, tombstone.topic), None)
        self._held[tombstone.publisher, tombstone.topic] = tombstone
        self._bytes += _size(tombstone)
        if previous is not None:
            self._bytes -= _size(previous)
        while len(self._held) > _MAX_TOMBSTONES or self._bytes > _MAX_BYTES:
            _, oldest = self._held.popitem(last=False)
            self._bytes -= _size(oldest)


def _size(tombstone: Tombstone) -> int:
    return len(tombstone.topic) + len(tombstone.frame)
