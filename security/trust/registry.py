"""The member registry: received certificates and the newest revocation list. The caller supplies the time."""

import enum
from collections import OrderedDict
from typing import Self

from covey.errors import ProtocolError

from .certificate import Certificate, RevocationList, Rotation, is_still_trusted
from .signed_seal import short_id

MAX_CERTIFICATES = 16_384
"""Maximum number of stored certificates; the least recently used one is evicted."""
CLOCK_SKEW = 300
"""Tolerance in seconds for a member's clock that lags the authority's at the start of a certificate's validity."""


class Refusal(enum.Enum):
    """Why a certificate is refused."""

    MISSING = "no certificate"
    MALFORMED = "a certificate that cannot be read"
    FORGED = "a certificate that this authority did not sign"
    FOREIGN = "a certificate for another mesh"
    STOLEN = "a certificate for another key"
    EARLY = "a certificate that is not valid yet"
    EXPIRED = "an expired certificate"
    REPLACED = "a replaced certificate"
    REVOKED = "a revoked key"


class Rejection(str):
    """The reason for refusing a certificate: a string that also exposes its parts as attributes."""

    __slots__ = ("name", "refusal")
    name: str
    """The certificate's name; empty unless the authority signed it."""
    refusal: Refusal

    def __new__(cls, refusal: Refusal, name: str = "") -> Self:
        """Format the message; `name` may be empty."""
        text = super().__new__(cls, f"{refusal.value} of {name}" if name else refusal.value)
        text.refusal = refusal
        text.name = name
        return text


class MemberRegistry:
    """The known certificates, keyed by public key.

    `authority` is the authority's current 32-byte Ed25519 public key, and `rotation` is the chain that led to it.
    """

    def __init__(
        self, authority: bytes, mesh: str, revocations: RevocationList, rotation: Rotation | None = None
    ) -> None:
        self.authority = authority
        self.rotation = rotation
        self.mesh = mesh
        self.revocations = revocations
        """The newest list that was accepted."""
        self._is_outdated = rotation is not None and not revocations.is_issued_by(authority)
        """Whether an old key of the authority signed that list, so that any list of the current key replaces it."""
        self._latest_not_before = 0
        self._certificates: OrderedDict[bytes, Certificate] = OrderedDict()
        self._by_id: dict[bytes, bytes] = {}

    @property
    def signed_at(self) -> int:
        """The latest Unix time that the authority has signed. A clock that shows an earlier time is wrong."""
        return max(self.revocations.issued, self._latest_not_before)

    def verify_certificate(self, data: bytes, curve_key: bytes, now: float) -> Certificate | Rejection:
        """Check a certificate from the authenticated owner of `curve_key`, and return the newest one for this key.

        The newest one may have been received earlier than `data`. It is stored if it is valid. `data` is empty if the
        peer has no certificate; `now` is in Unix seconds.
        """
        certificate = self.check_certificate(data, curve_key, now)
        if isinstance(certificate, Rejection):
            return certificate
        self._latest_not_before = max(self._latest_not_before, certificate.not_before)
        self._certificates[curve_key] = certificate
        self._by_id[short_id(curve_key)] = curve_key
        self._certificates.move_to_end(curve_key)
        if len(self._certificates) > MAX_CERTIFICATES:
            forgotten, _ = self._certificates.popitem(last=False)
            self._by_id.pop(short_id(forgotten), None)
        return certificate

    def check_certificate(self, data: bytes, curve_key: bytes, now: float) -> Certificate | Rejection:
        """Like `verify_certificate`, but store nothing, so that any thread may call this."""
        if not data:
            return Rejection(Refusal.MISSING)
        known = self._certificates.get(curve_key)
        if known is not None and data == known.encode():
            certificate = known
        else:
            try:
                certificate = Certificate.decode(data)
            except ProtocolError:
                return Rejection(Refusal.MALFORMED)
            if not is_still_trusted(certificate, self.authority, self.rotation):
                return Rejection(Refusal.FORGED)
        if certificate.mesh != self.mesh:
            return Rejection(Refusal.FOREIGN, certificate.name)
        if certificate.curve_key != curve_key:
            return Rejection(Refusal.STOLEN, certificate.name)
        if known is not None and not certificate.replaces(known):
            certificate = known
        refusal = self.refusal(certificate, now)
        return certificate if refusal is None else Rejection(refusal, certificate.name)

    def follow(self, data: bytes) -> tuple[bytes, ...] | None:
        """Apply a key rotation. Return the public keys of the members that it excludes, or None if it is not new.

        Raises ProtocolError if it is malformed, or from another authority.
        """
        if self.rotation is not None and data == self.rotation.data:
            return None
        rotation = Rotation.decode(data)
        if self.rotation is not None and self.rotation.follows(rotation.keys[-1]):
            return None
        if rotation.mesh != self.mesh or self.authority not in rotation.keys:
            raise ProtocolError("a change of the key of another authority")
        if not rotation.follows(self.authority):
            return None
        self.authority = rotation.keys[-1]
        self.rotation = rotation
        self._is_outdated = True
        return tuple(
            key
            for key, certificate in self._certificates.items()
            if not is_still_trusted(certificate, self.authority, rotation)
        )

    def refusal(self, certificate: Certificate, now: float) -> Refusal | None:
        """Return why a certificate of this authority is invalid at the time `now`, or None if it is valid."""
        if self.revocations.revokes_key(certificate.curve_key):
            return Refusal.REVOKED
        if self.revocations.revokes_certificate(certificate):
            return Refusal.REPLACED
        if now < certificate.not_before - CLOCK_SKEW:
            return Refusal.EARLY
        return Refusal.EXPIRED if now > certificate.not_after else None

    def forget(self, curve_key: bytes) -> None:
        """Remove the certificate of a key; it can be added again."""
        if self._certificates.pop(curve_key, None) is not None:
            self._by_id.pop(short_id(curve_key), None)

    def certificate_of(self, curve_key: bytes, now: float) -> Certificate | None:
        """Return the certificate of a key, or None if there is none that is valid now."""
        certificate = self._certificates.get(curve_key)
        if certificate is None or self.refusal(certificate, now) is not None:
            return None
        return certificate

    def last_known(self, curve_key: bytes) -> Certificate | None:
        """Return the last valid certificate of a key, even if it is invalid now, or None."""
        return self._certificates.get(curve_key)

    def by_short_id(self, identity: bytes) -> Certificate | None:
        """Return the certificate of the key with this `short_id`, valid or not, or None."""
        return self._certificates.get(self._by_id.get(identity, b""))

    def apply_revocations(self, data: bytes) -> tuple[bytes, ...] | None:
        """Apply a revocation list. Return the public keys of the members that it revokes, or None if it is not newer.

        A list signed by the current key supersedes any list signed by an old key, since whoever stole that key could
        pick any number.

        Raises ProtocolError if it is malformed, or this authority did not sign it for this mesh.
        """
        received = RevocationList.decode(data)
        if received == self.revocations:
            return None
        is_known = received.mesh == self.mesh and received.number <= self.revocations.number
        if is_known and not self._is_outdated:
            return None  # This is checked first, because verifying the signature takes longer.
        if received.mesh != self.mesh or not received.is_issued_by(self.authority):
            raise ProtocolError("a revocation list that this authority did not sign")
        self.revocations = received
        self._is_outdated = False
        return tuple(key for key in self._certificates if received.revokes_key(key))

    def replaced(self) -> tuple[bytes, ...]:
        """Return the public keys whose newest certificate is revoked."""
        return tuple(
            key
            for key, certificate in self._certificates.items()
            if self.revocations.revokes_certificate(certificate)
        )

    def expired(self, now: float) -> frozenset[bytes]:
        """Return the public keys whose certificates have expired."""
        return frozenset(
            key for key, certificate in self._certificates.items() if now > certificate.not_after
        )
