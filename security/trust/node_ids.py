"""Node ids bound to a long-term key, so that one member cannot claim another's uuid.

The last 7 bytes of the uuid are the first 7 of SHA-256 over `covey node 1`, NUL and the public key. The others, except
version and variant, are random, so that each process has its own id.
"""

import contextlib
import hashlib
import os
from uuid import UUID

from covey.system.boot import boot_id

_CONTEXT = b"covey node 1\0"
_KEY_HASH_SIZE = 7
_VERSION = 0x80
_VARIANT = 0x80
"""RFC 9562, version 8: a custom format."""
_SILENT_VERSION = 0x40
"""Version 4, like ordinary uuids: nodes that do not announce themselves, and are found by connecting."""


def make_id(curve_key: bytes, random: bytes, *, announces: bool = True) -> UUID:
    """Return an id for the owner of `curve_key`, from 9 random bytes. The UUID version encodes `announces`."""
    raw = bytearray(random[:9] + _key_hash(curve_key))
    raw[6] = raw[6] & 0x0F | (_VERSION if announces else _SILENT_VERSION)
    raw[8] = raw[8] & 0x3F | _VARIANT
    return UUID(bytes=bytes(raw))


def belongs_to(uuid: UUID, curve_key: bytes) -> bool:
    """Whether an id belongs to the owner of `curve_key`."""
    return uuid.bytes[-_KEY_HASH_SIZE:] == _key_hash(curve_key)


def have_same_key(uuid: UUID, other: UUID) -> bool:
    """Whether two ids belong to the owner of one key."""
    return uuid.bytes[-_KEY_HASH_SIZE:] == other.bytes[-_KEY_HASH_SIZE:]


def _key_hash(curve_key: bytes) -> bytes:
    return hashlib.sha256(_CONTEXT + curve_key).digest()[:_KEY_HASH_SIZE]


def machine_mark(curve_key: bytes) -> str:
    """Return 8 hexadecimal digits that differ between machines, or containers, that use the same key.

    Cloned disks share a machine id, so this uses the boot id instead.
    """
    parts = [b"covey machine 1\0", curve_key, boot_id()]
    with contextlib.suppress(OSError):
        parts.append(str(os.stat("/proc/self/ns/net").st_ino).encode())
    return hashlib.sha256(b"".join(parts)).hexdigest()[:8]
