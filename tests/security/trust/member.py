"""The announcement side of a member of a mesh with an authority."""

from covey.security.curve.keys import CurveKeys
from covey.security.trust.announcement_secrets import EpochKeys, EpochSecret
from covey.security.trust.certificate import RevocationList
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from covey.security.trust.registry import MemberRegistry, Rejection
from covey.security.trust.signed_seal import MemberAnnouncements, SignedSealer, short_id
from covey.security.trust.signing import Signer
from tests.security.trust.helpers import AUTHORITY, NOW, certificate_for

__all__ = ["Member"]


class Member:
    """One member. Its `MemberVerdicts` are backed by a member registry."""

    def __init__(self, name: str, secret: EpochSecret, *, permissions: Permissions = UNRESTRICTED) -> None:
        self.keys = CurveKeys.generate()
        self.certificate = certificate_for(self.keys, name=name, permissions=permissions).encode()
        self.roll = MemberRegistry(AUTHORITY.public_bytes, "lab", RevocationList("lab", 0, 0))
        self.now = float(NOW)
        self.epochs = EpochKeys(secret, "lab", self.roll, clock=float)
        sealer = SignedSealer(self.epochs, Signer.of_member(self.keys), short_id(self.keys.public_bytes))
        self.announcements = MemberAnnouncements(self.keys, self.epochs, sealer, self)

    def encoded_certificate(self) -> bytes:
        return self.certificate

    def refusal_of(self, public_key: bytes, certificate: bytes | None) -> str:
        if certificate is None:
            return "a revoked key" if self.roll.revocations.revokes_key(public_key) else ""
        found = self.roll.verify_certificate(certificate, public_key, self.now)
        return found.refusal.value if isinstance(found, Rejection) else ""

    def is_member(self, public_key: bytes) -> bool:
        return self.roll.certificate_of(public_key, self.now) is not None
