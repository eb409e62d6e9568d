"""The base class of the security modes with long-term keys: pinned keys and an authority."""

import os
import time
from abc import abstractmethod
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.host import AnnouncerHost
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.member_announcer import MemberAnnouncer
from covey.security.choice import ServerChoice
from covey.security.curve.security import GuestServer
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest, Security
from covey.security.trust.key_noise import CERTIFICATE_PROPERTY, KeyNoiseClient, KeyNoiseServer
from covey.security.trust.node_ids import belongs_to, make_id
from covey.security.trust.pinned import Pinned
from covey.security.trust.signed_seal import MemberAnnouncements, SealingKeys, SignedSealer, short_id
from covey.security.trust.signing import SIGNATURE_SIZE, Signer, is_signed
from covey.security.z85 import encode_z85
from covey.util.bounded import BoundedTable

from ..trust_mode import MayClaim, Trust, any_claim, claimed_ids

if TYPE_CHECKING:
    from covey.discovery.announce.roll_call import RollCalls
    from covey.discovery.beacon.codec import BeaconCodec
    from covey.discovery.etcd.records import RecordCodec
    from covey.discovery.relay.wire import HubSealing as RequestSeal
    from covey.discovery.tipc.core import ServiceNames
    from covey.security.secret import Secret
    from covey.security.trust.authority import Authority

_MAX_ANNOUNCED_CERTIFICATE = 700
"""Maximum size of a certificate in an announcement; a member with a larger one is discovered by connecting."""
_TAG_SIZE = 16
_NAME_SIZE = 16
_MAX_HEARD = 8192
"""Maximum number of members whose announcements are tracked, which bounds the memory."""
_RESPONSE_TIMEOUT = 0.8
"""Seconds within which an announced member should respond; it is queried three times in that period."""
_HEARD_TTL = 10.0
"""Seconds of silence after which a member is no longer counted. It has probably left, and should not cause a warning
any more."""
_UUID_SIZE = 16
_LENGTH_SIZE = 2
_KEY_SIZE = 32
_REQUEST = b"request"


class KeyTrust(Trust):
    """Connection security, node IDs and sealing, shared by the pinned-key and authority modes.

    Attributes:
        sealing_keys: keys that seal announcements.
        guests: public keys of libzmq programs, which use CURVE.
    """

    has_long_term_keys = True

    def __init__(self, choice: Pinned | Authority, mesh: str, sealing_keys: SealingKeys) -> None:
        super().__init__()
        self.keys = choice.keys
        self.machine = choice.machine
        self.sealing_keys = sealing_keys
        self.guests: frozenset[bytes] = frozenset()
        self._heard: BoundedTable[bytes, tuple[float, float]] = BoundedTable(_MAX_HEARD)
        """Monotonic times of each member's first and latest broadcast announcement."""
        self._mesh = mesh
        own = self.keys.public_bytes
        self._signer = Signer.of_member(self.keys)
        self._sealer = SignedSealer(sealing_keys, self._signer, short_id(own))

    @abstractmethod
    def psk_of(self, server_key: bytes) -> bytes:
        """Return the 32-byte pre-shared key for connections to the owner of a key."""

    @abstractmethod
    def verdict(self, public_key: bytes, metadata: Mapping[str, bytes]) -> str:
        """Return why the authenticated owner of a key is refused; empty if it is accepted."""

    def handshake_metadata(self) -> Mapping[str, bytes]:
        """Return the metadata that this node sends with its key."""
        return {}

    @property
    def common_secret(self) -> Secret | None:
        """A secret that all members have; None if they only share the mesh's name."""
        return None

    def new_id(self) -> UUID:
        return make_id(self.keys.public_bytes, os.urandom(9), announces=self.announces)

    @property
    def announces(self) -> bool:
        """Whether this node announces itself: its certificate must fit into an announcement."""
        return len(self.encoded_certificate()) <= _MAX_ANNOUNCED_CERTIFICATE

    def encoded_certificate(self) -> bytes:
        return self.handshake_metadata().get(CERTIFICATE_PROPERTY, b"")

    def is_member(self, public_key: bytes) -> bool:
        """Whether the owner of a key is known to be a member now."""
        return self.admits(public_key)

    def sighted(self, uuid: UUID, public_key: bytes) -> bool:
        """Whether to accept a sighting of a node with this uuid and key."""
        return self.admits(public_key) and belongs_to(uuid, public_key)

    def members_heard(self) -> int:
        now = time.monotonic()
        return sum(
            first < now - _RESPONSE_TIMEOUT and last > now - _HEARD_TTL
            for first, last in self._heard.values()
        )

    def record_announcement(self, public_key: bytes) -> None:
        """Record a broadcast announcement from a member."""
        if public_key == self.keys.public_bytes:
            return
        now = time.monotonic()
        first, last = self._heard.get(public_key, (now, now))
        if last <= now - _HEARD_TTL:
            first = now  # A member that returns gets time to respond again.
        self._heard[public_key] = first, now

    # -- connections

    def server_security(self, may_claim: MayClaim = any_claim) -> Security:
        """Return server security that accepts members over NOISE and, if there are any, guests over CURVE."""
        psk = self.psk_of(self.keys.public_bytes)
        authenticator = partial(self, may_claim=may_claim)
        noise = KeyNoiseServer(self.keys, authenticator, psk, self.handshake_metadata)
        return ServerChoice(
            noise, GuestServer(self.keys, authenticator), offers_second=lambda: bool(self.guests)
        )

    def awaits_renewal(self, public_key: bytes) -> bool:
        """Whether a refused key belongs to a guest that a new certificate would admit again."""
        return False

    def client_security(self, server_key: bytes) -> Security:
        return KeyNoiseClient(
            self.keys, server_key, self.psk_of(server_key), self.verdict, self.handshake_metadata
        )

    def __call__(
        self, request: AuthenticationRequest, /, may_claim: MayClaim = any_claim
    ) -> AuthenticationReply:
        """Decide whether to accept a connection whose key has been authenticated."""
        (key,) = request.credentials
        if reason := self.verdict(key, request.metadata):
            if request.mechanism == GuestServer.mechanism and self.awaits_renewal(key):
                # Answer with 300, a temporary failure. After any other status, libzmq never reconnects, so a renewal
                # would not let the guest back in.
                return AuthenticationReply(300, "a guest whose certificate needs to be renewed")
            return AuthenticationReply(400, reason)
        if request.mechanism == GuestServer.mechanism and key not in self.guests:
            return AuthenticationReply(400, "a member that uses CURVE instead of NOISE")
        if not all(belongs_to(uuid, key) and may_claim(uuid, key) for uuid in claimed_ids(request)):
            return AuthenticationReply(400, "this identity belongs to another member")
        return AuthenticationReply(200, "OK", user_id=encode_z85(key))

    # -- signatures for forwarded messages

    def sign(self, purpose: str, message: bytes) -> bytes:
        """Return this node's public key, its signature, and its certificate if it has one."""
        return self.keys.public_bytes + self._signer.sign(purpose, message) + self.encoded_certificate()

    def signer_of(self, uuid: UUID, proof: bytes, purpose: str, message: bytes) -> bytes | None:
        key = proof[:_KEY_SIZE]
        end = _KEY_SIZE + SIGNATURE_SIZE
        if len(proof) < end or not belongs_to(uuid, key):
            return None
        self.introduce(proof[end:])
        known = self.sealing_keys.signer(short_id(key))
        if known is None:
            return None
        known_key, signing_key = known
        if known_key != key or not self.is_member(key):
            return None
        return key if is_signed(signing_key, proof[_KEY_SIZE:end], purpose, message) else None

    # -- announcements, signed and sealed

    def announcer(
        self,
        uuid: UUID,
        listener: AnnouncementListener,
        host: AnnouncerHost,
        sequence: int,
        refused: Callable[[str, str], None],
    ) -> Announcer:
        sealing = self.announcements()
        return MemberAnnouncer(
            uuid,
            sealing,
            listener,
            sequence,
            os.urandom,
            refused=refused,
            host=host,
            roll_calls=self.roll_calls(uuid),
        )

    def roll_calls(self, uuid: UUID) -> RollCalls | None:
        """Return what seals a node's roll calls and answers; None if the mode has none."""
        return None

    def beacons(self) -> BeaconCodec:
        from covey.discovery.beacon.sealed import SignedBeacons

        return SignedBeacons(self._sealer, time.time_ns() // 1000)

    def announcements(self) -> MemberAnnouncements:
        return MemberAnnouncements(self.keys, self.sealing_keys, self._sealer, self)

    def requests(self) -> RequestSeal:
        sealer = SignedSealer(self.request_keys, self._signer, short_id(self.keys.public_bytes))
        return _SignedRequests(sealer, self)

    @property
    def request_keys(self) -> SealingKeys:
        """The keys that seal messages between members and hubs."""
        return self.sealing_keys

    def introduce(self, certificate: bytes) -> None:
        """Learn the certificate attached to a message before its signature is verified; empty if there is none."""

    def records(self) -> RecordCodec:
        from covey.discovery.etcd.records import SignedRecords

        secret = self.common_secret
        if secret is not None:
            tag = secret.derive("etcd tag", self._mesh)
        else:
            tag = sha256(b"covey etcd\0" + self._mesh.encode("utf-8", "surrogatepass")).digest()
        return SignedRecords(self._sealer, tag[:_TAG_SIZE], os.urandom(_NAME_SIZE), time.time_ns() // 1000)

    def tipc_names(self) -> ServiceNames:
        """Return unguessable names derived from the shared secret or, without one, names from the mesh name."""
        from covey.discovery.tipc.core import ServiceNames

        return ServiceNames.of(self._mesh, self.common_secret)


class _SignedRequests:
    """Signs and seals messages between members and hubs, and attaches the sender's certificate.

    ::

        | length of the certificate (2) | certificate | content, which begins with the sender's uuid |
    """

    def __init__(self, sealer: SignedSealer, trust: KeyTrust) -> None:
        self._sealer = sealer
        self._trust = trust

    def seal(self, content: bytes) -> bytes:
        certificate = self._trust.encoded_certificate()
        return self._sealer.seal(len(certificate).to_bytes(_LENGTH_SIZE) + certificate + content, _REQUEST)

    def open(self, data: bytes) -> bytes | None:
        opened = self._sealer.open_from(data, _REQUEST)
        if opened is None:
            return None
        content_at = _LENGTH_SIZE + int.from_bytes(opened.body[:_LENGTH_SIZE])
        self._trust.introduce(opened.body[_LENGTH_SIZE:content_at])
        if opened.sender is None:
            # The certificate may have made the sender known, so that its signature can be verified now.
            opened = self._sealer.open_from(data, _REQUEST)
            if opened is None:
                return None
        content = opened.body[content_at:]
        sender = opened.sender
        if sender is None or len(content) < _UUID_SIZE or not self._trust.is_member(sender):
            return None
        return content if belongs_to(UUID(bytes=content[:_UUID_SIZE]), sender) else None
