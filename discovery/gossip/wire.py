"""Gossip messages and their tuples (`docs/internals/wire/gossip.md`).

Source: czmq, zgossip_msg.bnf; INTEREST is covey's own.
"""

import base64
import enum
import re
import struct
import zlib
from hashlib import blake2b
from uuid import UUID

from covey.endpoint import TcpAddress
from covey.errors import ProtocolError
from covey.security.z85 import decode_z85, encode_z85, is_canonical_key
from covey.util.fields import Fields
from covey.util.values import Value

from ..beacon.codec import Beacon, BeaconCodec
from ..medium import Announcement
from ..reach import is_reachable
from ..record import Discard, Record

SIGNATURE = 0xAAA0
VERSION = 1
PUBLISH = 2
INTEREST = 128
MAX_KEY = 255
"""In bytes; the length field is a single byte."""
MAX_VALUE = 4096
"""Maximum bytes that a hub accepts. The length field allows more, but a node's tuple is much shorter."""
MAX_TTL = 0xFFFFFFFF
"""In milliseconds; czmq sends zero, which means forever."""
HUB_ID_SIZE = 16
MAX_HUBS = 16
MAX_WATCHED = 1024

_DIGEST_SIZE = 4
_HEADER = struct.Struct("!HBB")


class ControlMessage(enum.IntEnum):
    """A message without content."""

    HELLO = 1
    """A client requests all tuples, and then the new ones."""
    PING = 3
    PONG = 4
    INVALID = 5
    """The hub has forgotten this client, which must send HELLO again."""


class Publish(Value):
    """A tuple."""

    key: str
    value: str
    ttl: int = 0
    """Remaining time to live in milliseconds; 0 means forever."""


class Interest(Value):
    """Tells a hub which refreshes a client needs. New and changed tuples always go to every client."""

    wants_all: bool = False
    hubs: tuple[bytes, ...] = ()
    """The IDs of the client's other hubs, to which it can forward refreshes."""
    watched: bytes = b""
    """The concatenated `key_digest` of each tuple whose refreshes the client needs."""


def key_digest(key: str) -> bytes:
    """Return the short form of a key. A collision only causes an unnecessary refresh."""
    return zlib.crc32(key.encode()).to_bytes(_DIGEST_SIZE, "big")


Message = ControlMessage | Publish | Interest
_CONTROL_MESSAGES = {message.value: message for message in ControlMessage}


def encode(message: Message) -> bytes:
    """Return the frame. Raises ValueError if a key or value is too long."""
    if isinstance(message, ControlMessage):
        return _HEADER.pack(SIGNATURE, message, VERSION)
    if isinstance(message, Interest):
        header = _HEADER.pack(SIGNATURE, INTEREST, VERSION) + bytes((message.wants_all, len(message.hubs)))
        return b"".join((header, *message.hubs, message.watched))
    key = message.key.encode()
    value = message.value.encode()
    if len(key) > MAX_KEY or len(value) > MAX_VALUE:
        raise ValueError(f"a tuple of {len(key)} and {len(value)} bytes is too long")
    header = _HEADER.pack(SIGNATURE, PUBLISH, VERSION)
    ttl = min(max(message.ttl, 0), MAX_TTL)
    return b"".join((header, len(key).to_bytes(1), key, len(value).to_bytes(4), value, ttl.to_bytes(4)))


def decode(frame: bytes) -> Message:
    """Decode a frame. Raises ProtocolError if its signature, version, ID, length or text is invalid."""
    fields = Fields(frame, "a gossip message")
    signature, kind, version = _HEADER.unpack(fields.take(_HEADER.size))
    if signature != SIGNATURE or version != VERSION:
        raise ProtocolError(f"gossip: signature {signature:04x}, version {version}")
    message: Message | None = _CONTROL_MESSAGES.get(kind)
    if kind == PUBLISH:
        message = Publish(fields.text(), fields.text(4, MAX_VALUE), fields.number(4))
    elif kind == INTEREST:
        message = _decode_interest(fields)
    if message is None or fields.left:
        raise ProtocolError(f"gossip: message {kind} of {len(frame)} bytes")
    return message


def _decode_interest(fields: Fields) -> Interest:
    wants_all = bool(fields.number(1) & 1)
    hubs = tuple(fields.take(HUB_ID_SIZE) for _ in range(fields.count(1, MAX_HUBS)))
    if fields.left % _DIGEST_SIZE or fields.left > MAX_WATCHED * _DIGEST_SIZE:
        raise ProtocolError(f"gossip: an INTEREST with {fields.left} bytes of keys")
    return Interest(wants_all, hubs, fields.take(fields.left))


_PREFIX = "covey-"
_UUID = re.compile("[0-9A-Fa-f]{32}")
"""The only accepted form. `UUID` also accepts hyphens and braces, which would give one node many keys."""


class OpenTuples:
    """Tuples as in Zyre's gossip mode: a UUID, and its endpoint with an optional public key."""

    def encode(self, announcement: Announcement, host: str) -> tuple[str, str]:
        """Return key and value."""
        value = f"tcp://{TcpAddress(host, announcement.port)}"
        if announcement.public_key is not None:
            value += f"|{encode_z85(announcement.public_key)}"
        return self.key(announcement.uuid), value

    def decode(self, key: str, value: str) -> Record | Discard:
        """Return the node that a tuple describes, or why it is ignored."""
        if not _UUID.fullmatch(key):
            return Discard.FOREIGN
        endpoint, _, text = value.partition("|")
        if not is_reachable(endpoint):
            return Discard.MALFORMED
        return Record(UUID(key), endpoint, _key(text) if text else None)

    def key(self, uuid: UUID) -> str:
        """Return the key under which a node is published."""
        return uuid.hex.upper()

    def is_self_published(self, key: str) -> bool:
        """Return False, because a key does not show who publishes it."""
        return False


class SealedTuples:
    """Tuples that hold a sealed beacon. Their keys have the random `tag`, new for each process, in place of a uuid."""

    def __init__(self, beacons: BeaconCodec, tag: str) -> None:
        self._beacons = beacons
        self._tag = tag
        self._own: UUID | None = None

    def encode(self, announcement: Announcement, host: str) -> tuple[str, str]:
        """Return key and value."""
        sealed = base64.b64encode(self._beacons.encode(announcement, departing=False)).decode()
        return self.key(announcement.uuid), f"{sealed}|{host}"

    def decode(self, key: str, value: str) -> Record | Discard:
        """Return the node that a tuple describes, or why it is ignored."""
        sealed, separator, host = value.partition("|")
        if not key.startswith(_PREFIX) or not separator:
            return Discard.FOREIGN
        try:
            datagram = base64.b64decode(sealed, validate=True)
        except ValueError:
            return Discard.MALFORMED
        beacon = self._beacons.decode(datagram)
        if not isinstance(beacon, Beacon):
            return beacon
        endpoint = f"tcp://{TcpAddress(host, beacon.port)}"
        if not is_reachable(endpoint):
            return Discard.MALFORMED
        return Record(beacon.uuid, endpoint, beacon.public_key, beacon.sequence)

    def key(self, uuid: UUID) -> str:
        """Return the key under which this node publishes a node. It does not reveal the uuid."""
        self._own = self._own or uuid
        if uuid == self._own:
            digits = "0"
        else:
            digits = blake2b(uuid.bytes, key=self._own.bytes, digest_size=6).hexdigest()
        return f"{_PREFIX}{self._tag}-{digits}"

    def is_self_published(self, key: str) -> bool:
        """Whether a key belongs to the tuple that a node publishes about itself, which is always its first."""
        return key.endswith("-0")


def _key(text: str) -> bytes | None:
    try:
        key = decode_z85(text)
    except ValueError:
        return None
    return key if is_canonical_key(key) else None


GossipCodec = OpenTuples | SealedTuples
