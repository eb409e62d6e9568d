"""Encryption of a shared-secret mesh's beacons, announcements and records, with keys that only its members can derive.

::

     0         4            28                           n-16      n
     +---------+------------+----------------------------+--------+
     | magic   | nonce      | ciphertext                 | tag    |
     +---------+------------+----------------------------+--------+

The cipher is XChaCha20-Poly1305, with a separate key per purpose. It also authenticates the first four bytes and, for a
record, its storage location. Everything but the magic looks random: an outsider learns that covey is used here,
but not which mesh, node or port.
"""

import os
from collections.abc import Callable
from struct import Struct
from typing import Final, Self
from uuid import UUID

from covey.errors import OptionError, ProtocolError
from covey.util.fields import uuid_of
from covey.util.values import Value

from .secret import KeysInUse, Secret
from .sodium import KEY_SIZE, NONCE_SIZE, AeadKey
from .trust.node_ids import belongs_to
from .trust.signing import SIGNATURE_SIZE, Signer, is_signed
from .z85 import is_canonical_key

_CONTENT_OFFSET = 4 + NONCE_SIZE
SEAL_OVERHEAD: Final = _CONTENT_OFFSET + 16
"""Per-message overhead, 44 bytes."""
_REQUEST = "request 1"
_UUID_SIZE = 16
_REQUEST_OFFSET = KEY_SIZE + SIGNATURE_SIZE

RandomBytes = Callable[[int], bytes]
"""Source of nonces: 24 random bytes practically never repeat."""


class _Sealer:
    """Seals and opens messages that begin with `magic`."""

    def __init__(self, magic: bytes, key: AeadKey | KeysInUse, random: RandomBytes) -> None:
        self._magic = magic
        self._key = key
        self._random = random

    def seal(self, content: bytes, location: bytes = b"") -> bytes:
        """Return the sealed `content`; for a record, `location` is where it is stored."""
        nonce = self._random(NONCE_SIZE)
        return self._magic + nonce + self._key.seal(content, self._magic + location, nonce)

    def open(self, data: bytes, location: bytes = b"") -> bytes | None:
        """Return the content, or None if `data` is from another mesh or another location."""
        if len(data) < SEAL_OVERHEAD or not data.startswith(self._magic):
            return None
        return self._key.open(data[_CONTENT_OFFSET:], self._magic + location, data[4:_CONTENT_OFFSET])


class RecordSealer(_Sealer):
    """Seals a mesh's records on external servers, with one key per purpose (`docs/internals/wire/etcd.md`)."""

    def __init__(self, secret: Secret, mesh: str, purpose: str, random: RandomBytes = os.urandom) -> None:
        super().__init__(b"CVR\x01", AeadKey(secret.derive(purpose, mesh)), random)


class RequestSealer(_Sealer):
    """Seals and signs the messages between members and hubs (`docs/internals/wire/relay.md`).

    The content starts with the sender's uuid, which is derived from the signing key (`make_id`). A member therefore
    cannot impersonate another, even though all of them know the secret.
    """

    def __init__(self, secret: Secret, mesh: str, signer: Signer, random: RandomBytes = os.urandom) -> None:
        super().__init__(b"CVQ\x02", KeysInUse(secret, "request", mesh), random)
        self._signer = signer

    def seal(self, content: bytes, location: bytes = b"") -> bytes:
        """Return the sealed `content`."""
        signature = self._signer.sign(_REQUEST, content)
        return super().seal(self._signer.public_bytes + signature + content, location)

    def open(self, data: bytes, location: bytes = b"") -> bytes | None:
        """Return the content, or None unless it is signed by the node whose uuid it starts with."""
        opened = super().open(data, location)
        if opened is None or len(opened) < _REQUEST_OFFSET + _UUID_SIZE:
            return None
        key = opened[:KEY_SIZE]
        signature = opened[KEY_SIZE:_REQUEST_OFFSET]
        content = opened[_REQUEST_OFFSET:]
        is_own = belongs_to(UUID(bytes=content[:_UUID_SIZE]), key)
        return content if is_own and is_signed(key, signature, _REQUEST, content) else None


ANNOUNCEMENT_MAGIC: Final = b"CVA\x02"
_LENGTH_SIZE = 2
_PADDING_BLOCK = 256
_MAX_DATAGRAM_SIZE = 1472
"""Maximum size of a datagram that fits in one Ethernet frame."""


def is_sealed_announcement(datagram: bytes) -> bool:
    """Whether a datagram looks like a sealed announcement, of any mesh."""
    return (
        datagram.startswith(ANNOUNCEMENT_MAGIC)
        and SEAL_OVERHEAD < len(datagram) <= _MAX_DATAGRAM_SIZE
        and (len(datagram) - SEAL_OVERHEAD) % _PADDING_BLOCK == 0
    )


class AnnouncementSealer(_Sealer):
    """Seals the announcements of one mesh (`docs/internals/wire/announcement.md`).

    Before sealing, the body is prefixed with its length and padded with zeros to a multiple of 256 bytes, so that the
    size reveals next to nothing about names and groups.
    """

    def __init__(self, secret: Secret, mesh: str, random: RandomBytes = os.urandom) -> None:
        super().__init__(ANNOUNCEMENT_MAGIC, KeysInUse(secret, "announcement", mesh), random)

    def seal(self, content: bytes, location: bytes = b"") -> bytes:
        """Return the datagram with `content`."""
        padded = len(content).to_bytes(_LENGTH_SIZE, "big") + content
        return super().seal(padded + bytes(-len(padded) % _PADDING_BLOCK), location)

    def open(self, data: bytes, location: bytes = b"") -> bytes | None:
        """Return the body, or None if the datagram is from another mesh."""
        if not is_sealed_announcement(data):
            return None
        padded = self._key.open(data[_CONTENT_OFFSET:], self._magic + location, data[4:_CONTENT_OFFSET])
        if padded is None:
            return None
        end = _LENGTH_SIZE + int.from_bytes(padded[:_LENGTH_SIZE], "big")
        return padded[_LENGTH_SIZE:end] if end <= len(padded) else None


BEACON_MAGIC: Final = b"CVY\x01"
"""The datagram's magic number and version. Zyre, czmq and pyre read only what begins with `ZRE`."""
_BEACON = Struct("!16s32sQHB5x")
BEACON_SIZE: Final = _BEACON.size
"""Size of a sealed beacon's content, 64 bytes."""
SEALED_BEACON_SIZE: Final = SEAL_OVERHEAD + BEACON_SIZE
"""Size of the datagram, 108 bytes."""


class BeaconSealer(_Sealer):
    """Seals the fixed-size beacons of one mesh (`docs/internals/wire/protected-mesh.md`)."""

    def __init__(self, secret: Secret, mesh: str, random: RandomBytes = os.urandom) -> None:
        super().__init__(BEACON_MAGIC, KeysInUse(secret, "beacon", mesh), random)

    def seal(self, content: bytes, location: bytes = b"") -> bytes:
        """Return the datagram with `content`, from `SealedBeacon.encode`. Raises OptionError if it is not 64 bytes."""
        if len(content) != BEACON_SIZE:
            raise OptionError("content", f"must have {BEACON_SIZE} bytes; got {len(content)}")
        return super().seal(content, location)

    def open(self, data: bytes, location: bytes = b"") -> bytes | None:
        """Return a datagram's content, 64 bytes, or None if it is from another mesh."""
        return super().open(data, location) if len(data) == SEALED_BEACON_SIZE else None


class SealedBeacon(Value):
    """The decrypted content of a member's beacon.

    `uuid(16) public_key(32) sequence(8) port(2) flags(1) zeros(5)`, integers in network byte order.
    """

    uuid: UUID
    """The node's uuid."""
    port: int
    """TCP port of its mesh endpoint, 1 to 65535; 0 announces its departure."""
    public_key: bytes
    """Its CURVE public key, 32 bytes."""
    sequence: int
    """A 64-bit counter that increases with each beacon of a uuid. It starts at the wall-clock time in microseconds, so
    that a restarted process continues above its earlier beacons. A beacon is stale unless it exceeds the last one
    received.
    """
    flags: int = 0
    """8 bits for the discovery backend; unknown bits are ignored."""

    @property
    def is_departure(self) -> bool:
        """Whether the node is announcing its departure."""
        return self.port == 0

    def encode(self) -> bytes:
        """Return the 64 bytes to be sealed. Raises OptionError if a field is out of range."""
        ranges = (("port", self.port, 16), ("sequence", self.sequence, 64), ("flags", self.flags, 8))
        for name, value, bits in ranges:
            if not 0 <= value < 1 << bits:
                raise OptionError(name, f"must be within 0 to {(1 << bits) - 1}; got {value}")
        if len(self.public_key) != KEY_SIZE:
            raise OptionError("public_key", f"must have {KEY_SIZE} bytes; got {len(self.public_key)}")
        return _BEACON.pack(self.uuid.bytes, self.public_key, self.sequence, self.port, self.flags)

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Return the beacon in an opened datagram. Raises ProtocolError if its size or public key is invalid."""
        if len(content) != BEACON_SIZE:
            raise ProtocolError(f"a sealed beacon has {BEACON_SIZE} bytes, not {len(content)}")
        uuid, public_key, sequence, port, flags = _BEACON.unpack(content)
        if not is_canonical_key(public_key):
            raise ProtocolError("a sealed beacon has an invalid public key")
        return cls(uuid_of(uuid), port, public_key, sequence, flags)
