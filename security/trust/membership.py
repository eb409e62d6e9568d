"""A new member's join request, and the membership that answers it (`docs/internals/wire/certificate.md`).

::

    request      "CVJ" 01  name  curve key(32)  signing key(32)  signature(64)
    membership   "CVM" 01  authority key(32)  sealed announcement secret(80)
                 length(2) certificate  length(4) revocation list  signature(64)

The member signs the request with its own signing key, so it cannot request a certificate for someone else's. The
request does not prove the CURVE key, but the certificate is useless without its secret half.

The announcement secret seals the members' announcements, so that outsiders cannot even identify the mesh. It is sealed
to the member's CURVE key (NaCl's sealed box). The secret alone does not confer membership, which requires the
certificate.
"""

from typing import ClassVar, Self

from nacl.bindings import crypto_box_seal, crypto_box_seal_open
from nacl.exceptions import CryptoError

from covey.errors import OptionError, ProtocolError
from covey.system.shell import shell_command
from covey.util.values import Value

from ..curve.keys import CurveKeys
from ..secret import SECRET_SIZE
from ..z85 import is_canonical_key
from .announcement_secrets import EpochSecret
from .certificate import MAX_CERTIFICATE, MAX_REVOCATIONS, Certificate, RevocationList
from .fingerprint import Fingerprint
from .signing import SIGNATURE_SIZE, Document, Reader, Signer, is_signed, text8

MEMBERSHIP_TITLE = "MEMBERSHIP"
REQUEST_TITLE = "JOIN REQUEST"
MEMBERSHIP_FILE = "membership"
"""The name of the membership's file in a member's folder."""
_MAGIC = b"CVM\x01"
_DESCRIPTION = "a membership"
_PURPOSE = "membership 1"
_KEY_SIZE = 32
_SEALED_SIZE = SECRET_SIZE + 48
_MAX_SIZE = len(_MAGIC) + _KEY_SIZE + _SEALED_SIZE + 6 + MAX_CERTIFICATE + MAX_REVOCATIONS + SIGNATURE_SIZE
_REQUEST_MAGIC = b"CVJ\x01"
_MAX_REQUEST_SIZE = len(_REQUEST_MAGIC) + 256 + 2 * _KEY_SIZE + SIGNATURE_SIZE


class Membership(Value):
    """A membership whose signatures are valid for the authority's key in it."""

    _hidden_fields: ClassVar = frozenset({"sealed_secret"})

    authority: bytes
    """The authority's Ed25519 public key, 32 bytes. Users must check that it is the right one."""
    certificate: Certificate
    revocations: RevocationList
    sealed_secret: bytes

    def announcement_secret(self, keys: CurveKeys) -> EpochSecret:
        """Return the secret for the mesh's announcements. Raises OptionError if it is for other keys."""
        try:
            secret = crypto_box_seal_open(self.sealed_secret, keys.public_bytes, keys.secret_bytes)
        except CryptoError:
            raise OptionError("membership", "was made for other keys than these") from None
        return EpochSecret(self.revocations.number, secret)

    @classmethod
    def grant(
        cls, authority: Signer, certificate: Certificate, revocations: RevocationList, secret: bytes
    ) -> bytes:
        """Return an encoded membership for the owner of the certificate's key; `secret` belongs to the list."""
        proof = certificate.encode()
        revoked = revocations.encode()
        body = _MAGIC + authority.public_bytes + crypto_box_seal(secret, certificate.curve_key)
        body += len(proof).to_bytes(2, "big") + proof + len(revoked).to_bytes(4, "big") + revoked
        return body + authority.sign(_PURPOSE, body)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Return the decoded membership. Raises ProtocolError if it is malformed, or a signature in it is wrong."""
        reader = Reader(data, _DESCRIPTION, _MAGIC, _MAX_SIZE)
        authority = reader.take(_KEY_SIZE)
        sealed = reader.take(_SEALED_SIZE)
        certificate = Certificate.decode(reader.take(reader.number(2)))
        revocations = RevocationList.decode(reader.take(reader.number(4)))
        body, signature = reader.end()
        if not is_signed(authority, signature, _PURPOSE, body):
            raise ProtocolError(f"{_DESCRIPTION} whose signature is wrong")
        if not certificate.is_issued_by(authority) or not revocations.is_issued_by(authority):
            raise ProtocolError(f"{_DESCRIPTION} with a certificate or list that the authority did not sign")
        if certificate.mesh != revocations.mesh:
            raise ProtocolError(f"{_DESCRIPTION} of two meshes")
        return cls(authority, certificate, revocations, sealed)


class JoinRequest(Document):
    """A request to become a member."""

    purpose: ClassVar = "join request 1"
    name: str
    curve_key: bytes
    signing_key: bytes

    @classmethod
    def make(cls, name: str, keys: CurveKeys) -> Self:
        """Return a signed request for `keys`. Raises OptionError if the name is too long or not printable."""
        signer = Signer.of_member(keys)
        return cls(name, keys.public_bytes, signer.public_bytes).signed(signer)

    @property
    def fingerprint(self) -> Fingerprint:
        """The fingerprint that the member and the authority's owner compare."""
        return Fingerprint.of(self.curve_key, self.signing_key)

    def body(self) -> bytes:
        """Return the signed bytes."""
        return _REQUEST_MAGIC + text8("name", self.name) + self.curve_key + self.signing_key

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Return the decoded request. Raises ProtocolError if it is malformed, or its signature is wrong."""
        reader = Reader(data, "a join request", _REQUEST_MAGIC, _MAX_REQUEST_SIZE)
        name = reader.text()
        curve_key = reader.take(_KEY_SIZE)
        signing_key = reader.take(_KEY_SIZE)
        request = cls(name, curve_key, signing_key, signature=reader.end()[1])
        if not is_canonical_key(curve_key):
            raise ProtocolError("a join request without a valid CURVE key")
        if not request.is_issued_by(signing_key):
            raise ProtocolError("a join request whose signature is wrong")
        return request


def new_keys_command(mesh: str) -> str:
    """Return the command that replaces a member's keys for a mesh."""
    return shell_command("covey", "join", "request", "--new-keys", "--mesh", mesh)
