import json
from uuid import UUID, uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.etcd.core import EtcdCore
from covey.discovery.etcd.records import OpenRecords, SealedRecords
from covey.discovery.etcd.wire import REPEAT_INTERVAL, KeyValue, RecordChange
from covey.discovery.medium import Announcement
from covey.discovery.record import Discard
from covey.security.mesh_seals import RecordSealer
from covey.security.secret import Secret
from tests.properties import max_examples

OWN = Announcement(UUID(int=1), 4000, bytes(32))


def core(**options: int) -> EtcdCore:
    return EtcdCore(OWN, OpenRecords("lab"), **options)


def entry(uuid: UUID, endpoint: str | None = "tcp://10.0.0.1:1") -> KeyValue:
    value = json.dumps({"uuid": uuid.hex, "endpoint": endpoint}).encode()
    return KeyValue(f"/covey/1/open/lab/{uuid.hex}".encode(), value)


def sealed(name: bytes = b"a", sequence: int = 1) -> SealedRecords:
    secret = Secret(bytes(32))
    return SealedRecords(RecordSealer(secret, "lab", "etcd"), b"tag", name, sequence)


def test_a_record_is_a_sighting_unless_it_is_ours() -> None:
    etcd, uuid = core(), uuid4()
    (sighting,) = etcd.replace_all([entry(OWN.uuid), entry(uuid)], 0.0)
    assert (sighting.uuid, sighting.endpoint, sighting.via) == (uuid, "tcp://10.0.0.1:1", "etcd")


def test_a_goodbye_is_a_departure_and_an_expired_record_means_unreachable() -> None:
    etcd, first, second = core(), uuid4(), uuid4()
    etcd.replace_all([entry(first), entry(second)], 0.0)
    goodbye = entry(first, None)
    (sighting,) = etcd.apply(RecordChange(goodbye.key, goodbye.value), 1.0)
    assert (sighting.is_departure, sighting.out_of_reach) == (True, False)
    assert etcd.apply(RecordChange(goodbye.key, None), 1.0) == []
    (sighting,) = etcd.apply(RecordChange(entry(second).key, None), 1.0)
    assert (sighting.uuid, sighting.out_of_reach) == (second, True)
    assert (len(etcd.known), etcd.counts["lost"]) == (0, 1)


def test_sightings_of_current_records_are_repeated() -> None:
    etcd, uuid = core(), uuid4()
    etcd.replace_all([entry(uuid)], 5.0)
    assert etcd.next_timeout() == 5.0 + REPEAT_INTERVAL
    assert etcd.handle_timeout(5.0) == []
    assert [sighting.uuid for sighting in etcd.handle_timeout(5.0 + REPEAT_INTERVAL)] == [uuid]
    assert etcd.next_timeout() == 5.0 + 2 * REPEAT_INTERVAL


def test_records_deleted_during_an_outage_are_forgotten() -> None:
    etcd, uuid = core(), uuid4()
    etcd.replace_all([entry(uuid), entry(uuid4())], 0.0)
    assert [sighting.uuid for sighting in etcd.replace_all([entry(uuid)], 9.0)] == [uuid]
    assert (len(etcd.known), etcd.counts["lost"]) == (1, 1)


def test_the_number_of_forged_nodes_is_bounded() -> None:
    etcd = core(limit=10)
    heard = etcd.replace_all((entry(UUID(int=number + 2)) for number in range(1000)), 0.0)
    assert len(heard) == len(etcd.known) == 10
    assert etcd.counts["overflow"] == 990


def test_a_sealed_record_round_trips_and_is_bound_to_its_place_and_mesh() -> None:
    codec = sealed()
    key = codec.key_of(OWN)
    value = codec.encode(OWN, "fd00::1")
    record = codec.decode(key, value)
    assert not isinstance(record, Discard)
    assert (record.uuid, record.endpoint, record.sequence) == (OWN.uuid, "tcp://[fd00::1]:4000", 1)
    assert codec.decode(sealed(b"b").key_of(OWN), value) is Discard.FOREIGN
    goodbye = codec.decode(key, codec.encode(OWN, ""))
    assert not isinstance(goodbye, Discard)
    assert goodbye.endpoint is None
    assert len(value) == len(codec.encode(OWN, ""))


def test_a_restored_old_sealed_record_is_a_replay() -> None:
    codec, uuid = sealed(), uuid4()
    other = Announcement(uuid, 1, bytes(32))
    told: list[bool] = []
    etcd = EtcdCore(OWN, codec, stale=lambda: told.append(True))
    key = codec.key_of(other)
    old, new = codec.encode(other, "10.0.0.1"), codec.encode(other, "")
    assert len(etcd.apply(RecordChange(key, old), 0.0)) == len(etcd.apply(RecordChange(key, new), 0.0)) == 1
    assert told == []
    assert etcd.apply(RecordChange(key, old), 0.0) == []
    assert (etcd.counts["replayed"], told) == (1, [True])


def test_a_mesh_with_a_slash_stays_within_its_prefix() -> None:
    assert OpenRecords("a/b").prefix.count(b"/") == OpenRecords("a").prefix.count(b"/")


@pytest.mark.integration
@max_examples(300)
@given(
    st.binary(max_size=300), st.sampled_from([b"", b'{"uuid": ', b"CVR\x01", b'{"endpoint": 7, "uuid": []}'])
)
def test_arbitrary_values_raise_nothing(value: bytes, start: bytes) -> None:
    for codec in (OpenRecords("lab"), sealed()):
        assert isinstance(codec.decode(codec.key_of(OWN), start + value), Discard)
