"""Beacons of protected meshes, which only members can read and create."""

from typing import TYPE_CHECKING

from covey.errors import OptionError, ProtocolError
from covey.security.mesh_seals import SealedBeacon
from covey.security.trust.node_ids import belongs_to

from ..medium import Announcement
from ..record import Discard
from .codec import Beacon

if TYPE_CHECKING:
    from covey.security.mesh_seals import BeaconSealer
    from covey.security.trust.signed_seal import SignedSealer


class SealedBeacons:
    """Seals each datagram separately, with consecutive sequence numbers.

    Args:
        first_sequence: the wall clock in microseconds, so that a reused uuid continues above its earlier sequence
            numbers.
    """

    def __init__(self, sealer: BeaconSealer | SignedSealer, first_sequence: int) -> None:
        self._sealer = sealer
        self._sequence = first_sequence

    def encode(self, announcement: Announcement, *, departing: bool) -> bytes:
        """Return one datagram, different each time. Raises OptionError if the announcement has no public key."""
        if announcement.public_key is None:
            raise OptionError("public_key", "must be given in a protected mesh")
        port = 0 if departing else announcement.port
        beacon = SealedBeacon(announcement.uuid, port, announcement.public_key, self._sequence)
        self._sequence += 1
        return self._sealer.seal(beacon.encode())

    def decode(self, datagram: bytes) -> Beacon | Discard:
        """Return the beacon, or why the datagram is ignored."""
        content = self._sealer.open(datagram)
        if content is None:
            return Discard.FOREIGN
        try:
            beacon = SealedBeacon.decode(content)
        except ProtocolError:
            return Discard.MALFORMED
        return Beacon(beacon.uuid, beacon.port, beacon.public_key, beacon.sequence)


class SignedBeacons(SealedBeacons):
    """Beacons of members with long-term keys: sealed like those of a secret mesh, and signed by their sender.

    A beacon with a bad signature counts as foreign. If the signature cannot be checked yet, because the sender's
    certificate is missing, covey connects to the node, which must then present it. The same applies to a beacon in
    which one member reports another (as for gossip hubs). But a goodbye is accepted only with the sender's own
    signature, and a node id only if it belongs to the key. An unproven beacon counts as older than all proven ones.
    """

    def __init__(self, sealer: SignedSealer, first_sequence: int) -> None:
        super().__init__(sealer, first_sequence)
        self._signed = sealer
        self._unproven = 0

    def decode(self, datagram: bytes) -> Beacon | Discard:
        """Return the beacon, or why the datagram is ignored."""
        opened = self._signed.open_from(datagram)
        if opened is None:
            return Discard.FOREIGN
        try:
            beacon = SealedBeacon.decode(opened.body)
        except ProtocolError:
            return Discard.MALFORMED
        if not belongs_to(beacon.uuid, beacon.public_key):
            return Discard.MALFORMED
        if opened.sender == beacon.public_key:
            return Beacon(beacon.uuid, beacon.port, beacon.public_key, beacon.sequence)
        if beacon.is_departure:
            return Discard.FOREIGN
        # Increasing, since a node may be reported again, but below all real sequence numbers, which start at the wall
        # clock.
        self._unproven += 1
        return Beacon(beacon.uuid, beacon.port, beacon.public_key, self._unproven)
