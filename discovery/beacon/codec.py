"""Beacon codecs, and the wire format of open beacons, which any program can read.

::

    0      3   4                20      22                     54
    | "ZRE" | v |  uuid (16)     | port  | public key (32), v = 3 |

`v` is 1 without and 3 with a key. The port is in network byte order; zero means goodbye. Source: RFC 36, "UDP Beacon
Framing and Protocol"; the key is Zyre's extension.
"""

import struct
from typing import Protocol
from uuid import UUID

from covey.util.values import Value

from ..medium import Announcement
from ..record import Discard

PORT = 5670
"""UDP port, registered with IANA for ZRE."""
MULTICAST_V4 = "239.255.56.70"
"""Group for IPv4 multicast, with site-local scope (RFC 2365); sent with TTL 1.
czmq joins it if ZSYS_IPV4_MCAST_ADDRESS is set to it."""
MULTICAST_V6 = "ff02::1"
"""The link-local all-nodes group; czmq uses this address over IPv6."""
PREFIX = b"ZRE"
VERSION_OPEN = 1
VERSION_KEYED = 3
MAX_DATAGRAM_SIZE = 1472
"""Maximum datagram size in bytes. Longer datagrams are not covey's, and the receive buffer truncates them."""
BEACON_PERIOD = 4
"""Number of intervals between plain beacons. Zyre reports a node as evasive after five seconds without one."""

_OPEN = struct.Struct("!3sB16sH")
_KEYED = struct.Struct("!3sB16sH32s")
_NO_KEY = bytes(32)


class Beacon(Value):
    """A decoded beacon."""

    uuid: UUID
    port: int
    """TCP port of the sender's mesh endpoint; 0 means goodbye."""
    public_key: bytes | None = None
    """32 bytes; proven only if there is a `sequence`."""
    sequence: int | None = None
    """Increases with each datagram from a sender; None if beacons can be forged (open meshes)."""


def encode(beacon: Beacon) -> bytes:
    """Return the datagram: 22 bytes, or 54 with a key."""
    if beacon.public_key is None:
        return _OPEN.pack(PREFIX, VERSION_OPEN, beacon.uuid.bytes, beacon.port)
    return _KEYED.pack(PREFIX, VERSION_KEYED, beacon.uuid.bytes, beacon.port, beacon.public_key)


def decode(datagram: bytes) -> Beacon | None:
    """Return the beacon in a datagram; None unless it is a valid one of version 1 or 3."""
    if len(datagram) == _OPEN.size:
        prefix, version, uuid, port = _OPEN.unpack(datagram)
        if prefix == PREFIX and version == VERSION_OPEN:
            return Beacon(UUID(bytes=uuid), port)
    elif len(datagram) == _KEYED.size:
        prefix, version, uuid, port, key = _KEYED.unpack(datagram)
        # Open meshes have no keys, so they never import the security package.
        from covey.security.z85 import is_canonical_key

        has_header = prefix == PREFIX and version == VERSION_KEYED
        if has_header and key != _NO_KEY and is_canonical_key(key):
            return Beacon(UUID(bytes=uuid), port, key)
    return None


class OpenBeacons:
    """ZRE beacons that any program can read and forge: version 3 with a public key, else 1."""

    def encode(self, announcement: Announcement, *, departing: bool) -> bytes:
        """Return one datagram of 22 or 54 bytes."""
        port = 0 if departing else announcement.port
        return encode(Beacon(announcement.uuid, port, announcement.public_key))

    def decode(self, datagram: bytes) -> Beacon | Discard:
        """Return the beacon, or why the datagram is ignored."""
        if beacon := decode(datagram):
            return beacon
        return Discard.MALFORMED if datagram.startswith(PREFIX) else Discard.FOREIGN


class BeaconCodec(Protocol):
    """Encodes announcements as open or sealed datagrams, and decodes them."""

    def encode(self, announcement: Announcement, *, departing: bool) -> bytes:
        """Return one datagram; a sealed one is different each time."""

    def decode(self, datagram: bytes) -> Beacon | Discard:
        """Return the beacon, or why the datagram is ignored. Never raises."""
