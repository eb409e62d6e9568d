"""Sends the newest revocation list to other members.

Every member sends the number of its list in HELLO (`X-COVEY-REVOCATIONS`), and whispers the list to any peer
with a lower number, both on meeting it and on receiving a newer list. Lists therefore spread epidemically,
and reach offline members as soon as they return.
"""

from collections.abc import Callable, Mapping, Sequence
from uuid import UUID

from covey.errors import ProtocolError

from ..headers import HEADER_REVOCATIONS, list_number_in
from ..peer import Peer
from ..trust_mode import Trust, TrustListener

REVOCATIONS_PREFIX = b"\0covey revocations 1"
"""First frame of a whisper that carries a list in its second frame. Hidden from applications."""

ROTATED_REVOCATIONS_PREFIX = b"\0covey revocations 2"
"""Like `REVOCATIONS_PREFIX`, with the authority's key rotation proof in the third frame."""


def is_list(frames: Sequence[bytes]) -> bool:
    """Return whether a whisper carries a list."""
    if len(frames) == 2:
        return frames[0] == REVOCATIONS_PREFIX
    return len(frames) == 3 and frames[0] == ROTATED_REVOCATIONS_PREFIX


class RevocationExchange:
    """Exchanges the revocation list with peers.

    Args:
        listener: applies the changes that a peer's list causes.
        set_header: adds a header to HELLO and announcements.
        refused: called with a peer that sent an invalid list, and the reason.
    """

    def __init__(
        self,
        trust: Trust,
        listener: TrustListener,
        peers: Callable[[], Sequence[Peer]],
        whisper: Callable[[UUID, list[bytes]], object],
        set_header: Callable[[str, str], None],
        refused: Callable[[Peer, str], None],
    ) -> None:
        self._trust = trust
        self._listener = listener
        self._set_header = set_header
        self._peers = peers
        self._whisper = whisper
        self._refused = refused
        self._known: dict[UUID, int] = {}
        self._sent_rotation: set[UUID] = set()
        """Peers that were sent this node's list because theirs was not valid."""
        self._rotation = trust.rotation
        self._advertise_number()

    def entered(self, uuid: UUID, headers: Mapping[str, str]) -> None:
        """Send the list to a new peer if it has an older one."""
        self._known[uuid] = list_number_in(headers)
        self._send_if_outdated(uuid)

    def update_number(self, uuid: UUID, headers: Mapping[str, str]) -> None:
        """Store the number that a peer announces."""
        if uuid in self._known:
            floor = self._known[uuid] if self._trust.has_ordered_numbers else 0
            self._known[uuid] = max(floor, list_number_in(headers))

    def exited(self, uuid: UUID) -> None:
        """Discard the state of a peer that has exited."""
        self._known.pop(uuid, None)
        self._sent_rotation.discard(uuid)

    def handle_list(self, peer: Peer, frames: Sequence[bytes]) -> None:
        """Handle a whisper for which `is_list` is true."""
        try:
            is_new = self._trust.apply_list(*frames[1:], listener=self._listener)
        except ProtocolError as error:
            self._refused(peer, str(error))
            self._send_rotation(peer.uuid)
            return
        if is_new:
            self._forget_numbers()
            # Unordered lists are merged, so the result may be new to the sender.
            self._known[peer.uuid] = self._trust.list_number if self._trust.has_ordered_numbers else 0
            self._advertise_number()

    def _send_rotation(self, uuid: UUID) -> None:
        """Send our list to a peer that missed the authority's key rotation, regardless of its list number."""
        if self._trust.rotation and uuid in self._known and uuid not in self._sent_rotation:
            self._sent_rotation.add(uuid)
            self._known[uuid] = 0
            self._send_if_outdated(uuid)

    def changed(self) -> None:
        """Send a locally changed list to all peers."""
        self._forget_numbers()
        self._advertise_number()
        self.broadcast()

    def _forget_numbers(self) -> None:
        """After a key rotation, discard the numbers of lists signed with the old key."""
        if self._rotation != self._trust.rotation:
            self._rotation = self._trust.rotation
            self._known = dict.fromkeys(self._known, 0)

    def broadcast(self) -> None:
        """Send the list to all peers that are not known to have it."""
        for peer in self._peers():
            self._send_if_outdated(peer.uuid)

    def _advertise_number(self) -> None:
        if self._trust.list_number:
            self._set_header(HEADER_REVOCATIONS, str(self._trust.list_number))

    def _send_if_outdated(self, uuid: UUID) -> None:
        rotation = self._trust.rotation
        theirs = self._known.get(uuid, 0)
        ours = self._trust.list_number
        if self._trust.has_ordered_numbers:
            is_current = theirs >= ours
        else:
            has_no_list = ours == 0
            is_current = has_no_list or theirs == ours
        if is_current:
            return
        self._known[uuid] = ours
        data = self._trust.list_data
        if rotation:
            self._whisper(uuid, [ROTATED_REVOCATIONS_PREFIX, data, rotation])
        else:
            self._whisper(uuid, [REVOCATIONS_PREFIX, data])
