"""Applies and distributes renewed certificates while a node is running."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING
from zlib import crc32

from covey.errors import PermissionDenied
from covey.security.trust.permissions import Action
from covey.util.logs import get_logger

from ..peer import Peer

if TYPE_CHECKING:
    from ..members.interface import Members
    from ..services.dispatcher import ServiceDispatcher
    from .permissions import PermissionChecks

_log = get_logger(__name__)

HEADER_CERTIFICATE = "X-COVEY-CERTIFICATE"
"""Header in announcements and HELLO: a checksum of the certificate, once it was renewed."""
CERTIFICATE_PREFIX = b"\0covey certificate 1"
"""First frame of a whisper that carries the sender's certificate in its second frame. Hidden from applications."""


class Renewals:
    """Applies new certificates of this node and its peers to existing subscriptions, groups, services and calls.

    A running node that gets a new certificate immediately whispers it to its connected peers. The others see
    `X-COVEY-CERTIFICATE` change in its announcement and request it. Both ends then stop whatever the new
    certificate does not permit.

    Args:
        dispatcher: returns the node's service dispatcher, or None if it uses no services.
        set_header: adds a header to HELLO and announcements.
    """

    def __init__(
        self,
        permissions: PermissionChecks,
        members: Members,
        dispatcher: Callable[[], ServiceDispatcher | None],
        set_header: Callable[[str, str], None],
    ) -> None:
        self._trust = permissions.trust
        self._permissions = permissions
        self._members = members
        self._dispatcher = dispatcher
        self._set_header = set_header

    def handle_whisper(self, peer: Peer, frames: Sequence[bytes]) -> str | None:
        """Handle a whisper that carries a certificate.

        Return why the certificate is invalid, an empty string if it is valid, or None for any other whisper.
        """
        if len(frames) != 2 or frames[0] != CERTIFICATE_PREFIX:
            return None
        return self._trust.refusal_of(peer.public_key or b"", frames[1])

    def apply(self, public_key: bytes | None) -> None:
        """Apply the new certificate of the member with this key; None means this node."""
        if public_key is None:
            self._apply_own()
        else:
            self._apply_peer(public_key)

    # -- this node's certificate

    def _apply_own(self) -> None:
        """Enforce our new certificate, send it to all peers, and advertise groups and services again."""
        members = self._members
        dispatcher = self._dispatcher()
        for group in sorted(members.groups):
            if not self._is_permitted(Action.GROUP, group):
                members.change_group(group, is_member=False)
        if dispatcher is not None:
            dispatcher.restrict_to(
                partial(self._is_permitted, Action.OFFER), partial(self._is_permitted, Action.CALL)
            )
        certificate = self._trust.encoded_certificate()
        self._set_header(HEADER_CERTIFICATE, f"{crc32(certificate):08x}")
        # Peers without a connection learn the certificate from announcements. If it is too large for those, it is
        # whispered to all peers.
        peers = members.connected_peers() if self._trust.announces else members.peers_with_quarantined()
        for peer in peers:
            members.send(peer.uuid, [CERTIFICATE_PREFIX, certificate])
        members.repeat_groups()
        if dispatcher is not None:
            dispatcher.repeat_offers()

    def _is_permitted(self, action: Action, subject: str) -> bool:
        try:
            self._permissions.require(action, subject)
        except PermissionDenied as denied:
            _log.warning("stopped, because %s", denied)
            return False
        return True

    # -- certificates of peers

    def _apply_peer(self, public_key: bytes) -> None:
        """Withdraw the groups, services and calls that a peer's new certificate no longer permits."""
        members = self._members
        permissions = self._trust.permissions_of(public_key)
        dispatcher = self._dispatcher()
        for peer in [peer for peer in members.peers_with_quarantined() if peer.public_key == public_key]:
            groups = frozenset(group for group in peer.groups if permissions.allow(Action.GROUP, group))
            services = frozenset(
                service for service in peer.services if permissions.allow(Action.OFFER, service)
            )
            members.restrict(peer.uuid, groups, services)
            if dispatcher is not None:
                dispatcher.recheck_permissions(peer)
