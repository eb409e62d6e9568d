"""Records of nodes in the store, open or sealed (`docs/internals/wire/etcd.md`).

Open:   `/covey/1/open/MESH/UUID`, value `{"uuid": "HEX", "endpoint": "tcp://10.0.0.1:49152"}`; the endpoint of
        a node that says goodbye is null.
Sealed: `/covey/1/sealed/TAG/RANDOM`, with a tag derived from secret and mesh; the value is one sealed record.
"""

import json
from struct import Struct
from struct import error as StructError
from uuid import UUID

from msgspec.structs import replace

from covey.endpoint import TcpAddress
from covey.errors import OptionError
from covey.security.mesh_seals import RecordSealer
from covey.security.trust.node_ids import belongs_to
from covey.security.trust.signed_seal import SignedSealer
from covey.security.z85 import is_canonical_key

from ..medium import Announcement
from ..reach import is_reachable
from ..record import Discard, Record
from .wire import MAX_VALUE_SIZE, PREFIX

_CONTENT = Struct("!16s32sQHB")
_SEALED_SIZE = 192
"""Fixed size of the sealed content, so that its length reveals nothing."""
_MAX_HOST_LENGTH = _SEALED_SIZE - _CONTENT.size


class OpenRecords:
    """Records that all users of the store can read and forge."""

    def __init__(self, mesh: str) -> None:
        segment = mesh.encode().hex() if "/" in mesh else mesh
        self.prefix = f"{PREFIX}open/{segment}/".encode()

    def key_of(self, announcement: Announcement) -> bytes:
        """Return the key of this node."""
        return self.prefix + announcement.uuid.hex.encode()

    def encode(self, announcement: Announcement, host: str) -> bytes:
        """Return the value."""
        endpoint = f"tcp://{TcpAddress(host, announcement.port)}" if host else None
        return json.dumps({"uuid": announcement.uuid.hex, "endpoint": endpoint}).encode()

    def decode(self, key: bytes, value: bytes) -> Record | Discard:
        """Return the record in an entry, or why it is ignored."""
        if not key.startswith(self.prefix) or len(value) > MAX_VALUE_SIZE:
            return Discard.FOREIGN
        try:
            content = json.loads(value)
            uuid = UUID(content["uuid"])
            endpoint = content["endpoint"]
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            return Discard.MALFORMED
        if key != self.prefix + uuid.hex.encode():
            return Discard.MALFORMED
        if endpoint is not None and not is_reachable(endpoint):
            return Discard.MALFORMED
        return Record(uuid, endpoint)


class SealedRecords:
    """Records of a secret mesh: uuid, key, sequence, port and host, zeros up to 192 bytes, all sealed.

    Args:
        tag: 16 bytes that distinguish the meshes of a store, and reveal nothing else.
        name: random bytes that identify this node; new for each process.
        first_sequence: the wall clock in microseconds.
    """

    def __init__(
        self, sealer: RecordSealer | SignedSealer, tag: bytes, name: bytes, first_sequence: int
    ) -> None:
        self.prefix = f"{PREFIX}sealed/{tag.hex()}/".encode()
        self._sealer = sealer
        self._name = name
        self._sequence = first_sequence

    def key_of(self, announcement: Announcement) -> bytes:
        """Return the key of this node."""
        return self.prefix + self._name.hex().encode()

    def encode(self, announcement: Announcement, host: str) -> bytes:
        """Return the value, different each time.

        Raises:
            OptionError: the announcement has no public key, or the host name is too long.
        """
        raw = host.encode()
        key = announcement.public_key
        if key is None:
            raise OptionError("public_key", "must be given in a secret mesh")
        if len(raw) > _MAX_HOST_LENGTH:
            raise OptionError("host", f"must have at most {_MAX_HOST_LENGTH} bytes")
        head = _CONTENT.pack(announcement.uuid.bytes, key, self._sequence, announcement.port, len(raw))
        self._sequence += 1
        return self._sealer.seal((head + raw).ljust(_SEALED_SIZE, b"\0"), self.key_of(announcement))

    def decode(self, key: bytes, value: bytes) -> Record | Discard:
        """Return the record in an entry, or why it is ignored."""
        if not key.startswith(self.prefix) or len(value) > MAX_VALUE_SIZE:
            return Discard.FOREIGN
        content = self._sealer.open(value, key)
        return Discard.FOREIGN if content is None else read_content(content)


def read_content(content: bytes) -> Record | Discard:
    """Parse the plaintext of a sealed record."""
    try:
        uuid, public_key, sequence, port, length = _CONTENT.unpack_from(content)
        host = content[_CONTENT.size : _CONTENT.size + length].decode()
    except StructError, UnicodeDecodeError:
        return Discard.MALFORMED
    endpoint = f"tcp://{TcpAddress(host, port)}" if host else None
    if not is_canonical_key(public_key):
        return Discard.MALFORMED
    if endpoint is not None and not is_reachable(endpoint):
        return Discard.MALFORMED
    return Record(UUID(bytes=uuid), endpoint, public_key, sequence)


RecordCodec = OpenRecords | SealedRecords


class SignedRecords(SealedRecords):
    """Sealed records that are also signed, for meshes with pinned keys or an authority."""

    def __init__(self, sealer: SignedSealer, tag: bytes, name: bytes, first_sequence: int) -> None:
        super().__init__(sealer, tag, name, first_sequence)
        self._signed = sealer
        self._unproven = 0

    def decode(self, key: bytes, value: bytes) -> Record | Discard:
        """Return the record in an entry, or why it is ignored."""
        if not key.startswith(self.prefix) or len(value) > MAX_VALUE_SIZE:
            return Discard.FOREIGN
        opened = self._signed.open_from(value, key)
        if opened is None:
            return Discard.FOREIGN
        record = read_content(opened.body)
        if isinstance(record, Discard):
            return record
        if not belongs_to(record.uuid, record.public_key or b""):
            return Discard.MALFORMED
        if opened.sender == record.public_key:
            return record
        if record.endpoint is None:
            return Discard.FOREIGN
        # Increasing, since the record may be rewritten, but below all real sequence numbers, which start at the wall
        # clock.
        self._unproven += 1
        return replace(record, sequence=self._unproven)
