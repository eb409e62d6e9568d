"""Enforces certificates on topics."""

from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Action
from covey.security.z85 import decode_z85
from covey.transports.zmtp.events import PeerProperties

from ..peer import Peer
from ..topics.host import AccessPolicy
from ..trust_mode import Trust
from .permissions import PermissionChecks

_Z85_KEY_LENGTH = 40


class CertifiedAccess(AccessPolicy):
    """Limits each node to the topics that its certificate permits."""

    # ruff: noqa: D102

    def __init__(self, trust: Trust, permissions: PermissionChecks) -> None:
        self._trust = trust
        self._permissions = permissions

    def may_receive(self, publisher: Peer, topic: bytes) -> bool:
        return self._permissions.may_receive_from(publisher, topic)

    def may_receive_last_words(self, publisher: Peer, topic: bytes) -> bool:
        permitted = self._trust.permissions_before_expiry(publisher.public_key or b"").publish
        if permitted.allows(topic) and self._trust.permissions_of(None).subscribe.allows(topic):
            return True
        return self.may_receive(publisher, topic)  # `may_receive` reports the refusal.

    def topics_to_publish(self) -> Patterns:
        return self._trust.permissions_of(None).publish

    def may_keep(self, topic: str) -> bool:
        permissions = self._trust.permissions_of(None)
        return permissions.subscribe.allows(topic) and permissions.publish.allows(topic)

    def topics_permitted_to(self, subscriber: PeerProperties) -> Patterns:
        return self._trust.permissions_of(_key_of(subscriber)).subscribe

    def topics_permitted_to_key(self, public_key: bytes | None) -> Patterns:
        return self._trust.permissions_of(public_key or b"").subscribe

    def on_subscription_denied(self, subscriber: PeerProperties, prefix: bytes) -> None:
        who = self._trust.name_of(_key_of(subscriber))
        self._permissions.denied(Action.SUBSCRIBE, prefix.decode(errors="replace"), subscriber.address, who)


def _key_of(subscriber: PeerProperties) -> bytes:
    return decode_z85(subscriber.user_id) if len(subscriber.user_id) == _Z85_KEY_LENGTH else b""
