"""On every backend, members with long-term keys trust only records signed by the node that they describe."""

from collections.abc import Callable
from typing import Any
from uuid import UUID

import pytest

from covey.discovery.beacon.sealed import SealedBeacons, SignedBeacons
from covey.discovery.etcd.core import EtcdCore
from covey.discovery.etcd.records import SealedRecords, SignedRecords
from covey.discovery.etcd.wire import RecordChange
from covey.discovery.gossip.wire import SealedTuples
from covey.discovery.mdns.source import SealedText
from covey.discovery.medium import Announcement
from covey.discovery.record import Discard
from covey.security.mesh_seals import BeaconSealer, RecordSealer
from covey.security.secret import Secret
from covey.security.trust.announcement_secrets import EpochSecret
from covey.security.trust.signed_seal import SignedSealer
from tests.discovery.beacon.test_signed import ALICE, BOB, EVE, announcement, pin, sealer

Medium = Callable[[SignedSealer | None, SignedSealer, Announcement, int], Any]
"""Writes a member's record, starting at a sequence (unsigned if there is no writer), and returns the reader's
result.
"""

SECRET = EpochSecret(0, bytes(32))
KNOWN = sealer(ALICE, pin(BOB), pin(EVE))
"""The listener knows Bob's and Eve's signing keys."""
CANNOT_CHECK = sealer(ALICE, pin(BOB, signs=False))
"""The listener knows Bob's key, but not yet his signing key."""


def by_mdns(writer: SignedSealer | None, reader: SignedSealer, said: Announcement, sequence: int) -> object:
    properties = SealedText(_beacons(writer, sequence)).encode(said)[1]
    return SealedText(SignedBeacons(reader, 1)).decode(0, properties)


def by_gossip(writer: SignedSealer | None, reader: SignedSealer, said: Announcement, sequence: int) -> object:
    key, value = SealedTuples(_beacons(writer, sequence), "tag").encode(said, "10.0.0.1")
    return SealedTuples(SignedBeacons(reader, 1), "own").decode(key, value)


def by_etcd(writer: SignedSealer | None, reader: SignedSealer, said: Announcement, sequence: int) -> object:
    codec = _records(writer, sequence)
    return _records(reader, 1).decode(codec.key_of(said), codec.encode(said, "10.0.0.1"))


def _beacons(writer: SignedSealer | None, sequence: int) -> SignedBeacons | SealedBeacons:
    if writer is None:
        return SealedBeacons(BeaconSealer(Secret(SECRET.value), "lab"), sequence)
    return SignedBeacons(writer, sequence)


def _records(writer: SignedSealer | None, sequence: int) -> SealedRecords:
    if writer is None:
        return SealedRecords(RecordSealer(Secret(SECRET.value), "lab", "etcd"), bytes(16), b"name", sequence)
    return SignedRecords(writer, bytes(16), b"name", sequence)


every_medium = pytest.mark.parametrize("medium", [by_mdns, by_gossip, by_etcd])


@pytest.mark.promise("identity")
@every_medium
def test_a_member_speaks_only_for_itself(medium: Medium) -> None:
    said = announcement(BOB)
    heard = medium(sealer(BOB), KNOWN, said, 7)
    assert (heard.uuid, heard.public_key, heard.sequence) == (said.uuid, BOB.public_bytes, 7)
    # Eve knows the key that seals Bob's announcements, as does everyone who pinned him.
    assert medium(sealer(EVE, as_if=BOB), KNOWN, said, 9) is Discard.FOREIGN


@every_medium
def test_unsigned_and_outsider_records_are_foreign(medium: Medium) -> None:
    assert medium(None, KNOWN, announcement(BOB), 9) is Discard.FOREIGN
    assert medium(sealer(EVE), sealer(ALICE, pin(BOB)), announcement(EVE), 9) is Discard.FOREIGN


@every_medium
def test_a_node_id_belongs_to_the_key(medium: Medium) -> None:
    stolen = Announcement(announcement(ALICE).uuid, 4000, BOB.public_bytes)
    assert medium(sealer(BOB), KNOWN, stolen, 9) is Discard.MALFORMED


@every_medium
def test_an_unverifiable_record_triggers_a_connection_and_consumes_no_sequence(medium: Medium) -> None:
    heard = medium(sealer(BOB), CANNOT_CHECK, announcement(BOB), 1 << 60)
    assert (heard.uuid, heard.sequence) == (announcement(BOB).uuid, 1)


@pytest.mark.promise("identity")
def test_a_member_cannot_forge_a_goodbye_or_a_higher_sequence_for_another_in_a_store() -> None:
    said = announcement(BOB)
    codec = _records(sealer(BOB), 7)
    key = codec.key_of(said)
    one = EtcdCore(Announcement(UUID(int=1), 1, ALICE.public_bytes), _records(CANNOT_CHECK, 1))
    assert (
        len(one.apply(RecordChange(key, _records(sealer(BOB), 1 << 60).encode(said, "10.0.0.1")), 0.0)) == 1
    )
    assert one.apply(RecordChange(key, codec.encode(said, "")), 0.0) == []
    assert (one.counts["foreign"], len(one.known)) == (1, 1)
    proven = EtcdCore(Announcement(UUID(int=1), 1, ALICE.public_bytes), _records(KNOWN, 1))
    (goodbye,) = proven.apply(RecordChange(key, codec.encode(said, "")), 0.0)
    assert goodbye.is_departure
