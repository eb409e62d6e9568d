"""Outsiders can neither read nor forge the messages of a secret mesh."""

from uuid import UUID, uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.announce.wire import MAX_BODY
from covey.errors import OptionError, ProtocolError
from covey.security.mesh_seals import (
    BEACON_MAGIC,
    BEACON_SIZE,
    SEAL_OVERHEAD,
    SEALED_BEACON_SIZE,
    AnnouncementSealer,
    BeaconSealer,
    RecordSealer,
    SealedBeacon,
    is_sealed_announcement,
)
from covey.security.secret import Secret
from tests.properties import max_examples

SECRET = Secret(bytes(range(32)))
SEALER = BeaconSealer(SECRET, "lab")
BEACON = SealedBeacon(uuid4(), 49152, bytes(range(32)), 1_700_000_000_000_000, flags=1)
CONTENT = BEACON.encode()
BEACON_VECTOR = (
    "43565901000000000000000000000000000000000000000000000000f2ce445dc26ba796a656c734f2526b181700f9f10adb"
    "8f90673c99b0034da4f55fd856fa485877439755d277ed6d62e88927d75a81887acb1619af6581e843d728b029ec010ca0ddd6b7dabdbc579ca4"
)


def test_a_beacon_round_trips() -> None:
    opened = SEALER.open(SEALER.seal(CONTENT))
    assert opened is not None
    assert SealedBeacon.decode(opened) == BEACON


def test_independently_created_sealers_agree() -> None:
    assert BeaconSealer(Secret(bytes(range(32))), "lab").open(SEALER.seal(CONTENT)) == CONTENT


@pytest.mark.parametrize("outsider", [BeaconSealer(SECRET, "lab2"), BeaconSealer(Secret.generate(), "lab")])
def test_another_secret_or_mesh_reads_nothing(outsider: BeaconSealer) -> None:
    datagram = SEALER.seal(CONTENT)
    assert outsider.open(datagram) is None
    assert datagram.startswith(BEACON_MAGIC)


def test_an_outsider_sees_fixed_size_random_data() -> None:
    first, second = SEALER.seal(CONTENT), SEALER.seal(CONTENT)
    assert len(first) == len(second) == SEALED_BEACON_SIZE == 108
    assert sum(a == b for a, b in zip(first[4:], second[4:], strict=True)) < 20
    for clear in (BEACON.uuid.bytes, BEACON.public_key, b"lab", (49152).to_bytes(2, "big") + b"\x01"):
        assert clear not in first


def test_zyre_ignores_sealed_beacons() -> None:
    assert not SEALER.seal(CONTENT).startswith(b"ZRE")
    assert SEALER.open(b"ZRE\x01" + bytes(18)) is None


def test_the_layout_is_the_documented_one() -> None:
    datagram = BeaconSealer(SECRET, "lab", random=bytes).seal(
        SealedBeacon(UUID(int=1), 5, bytes(32), 2, 3).encode()
    )
    assert datagram.hex() == BEACON_VECTOR


def test_every_flipped_byte_and_truncation_is_refused() -> None:
    datagram = SEALER.seal(CONTENT)
    for position in range(len(datagram)):
        forged = bytearray(datagram)
        forged[position] ^= 1
        assert SEALER.open(bytes(forged)) is None
        assert SEALER.open(datagram[:position]) is None
    assert SEALER.open(datagram + b"\0") is None


@pytest.mark.integration
@max_examples(300)
@given(st.binary(max_size=120) | st.binary(min_size=104, max_size=104).map(lambda body: b"CVY\x01" + body))
def test_arbitrary_input_is_refused_quietly(datagram: bytes) -> None:
    assert SEALER.open(datagram) is None


@given(
    st.uuids(),
    st.integers(0, 65535),
    st.integers(0, 2**255 - 20).map(lambda key: key.to_bytes(32, "little")),
    st.integers(0, 2**64 - 1),
    st.integers(0, 255),
)
def test_every_beacon_round_trips(uuid: UUID, port: int, key: bytes, sequence: int, flags: int) -> None:
    beacon = SealedBeacon(uuid, port, key, sequence, flags)
    assert SealedBeacon.decode(beacon.encode()) == beacon
    assert beacon.is_departure == (port == 0)


@pytest.mark.parametrize("size", [0, 63, 65])
def test_no_other_size_is_sealed_or_read(size: int) -> None:
    with pytest.raises(OptionError):
        SEALER.seal(bytes(size))
    with pytest.raises(ProtocolError):
        SealedBeacon.decode(bytes(size))


@pytest.mark.parametrize(
    "beacon",
    [
        SealedBeacon(UUID(int=1), 65536, bytes(32), 0),
        SealedBeacon(UUID(int=1), -1, bytes(32), 0),
        SealedBeacon(UUID(int=1), 1, bytes(32), 1 << 64),
        SealedBeacon(UUID(int=1), 1, bytes(32), 0, 256),
        SealedBeacon(UUID(int=1), 1, bytes(31), 0),
    ],
)
def test_a_field_out_of_range_is_refused(beacon: SealedBeacon) -> None:
    with pytest.raises(OptionError):
        beacon.encode()


def test_reserved_bytes_are_ignored() -> None:
    assert SealedBeacon.decode(CONTENT[:-5] + b"later") == BEACON
    assert len(CONTENT) == BEACON_SIZE


@pytest.mark.parametrize("size", [0, 1, 253, 254, 255, MAX_BODY])
def test_a_body_round_trips_and_is_padded_to_few_sizes(size: int) -> None:
    sealer = AnnouncementSealer(SECRET, "lab")
    body = bytes(size)
    datagram = sealer.seal(body)
    assert sealer.open(datagram) == body
    assert (len(datagram) - 44) % 256 == 0
    assert len(datagram) <= 1400
    assert is_sealed_announcement(datagram)


def test_damaged_and_foreign_announcements_are_refused() -> None:
    sealer = AnnouncementSealer(SECRET, "lab")
    datagram = sealer.seal(b"body")
    for at in range(len(datagram)):
        damaged = bytearray(datagram)
        damaged[at] ^= 1
        assert sealer.open(bytes(damaged)) is None
    assert AnnouncementSealer(SECRET, "other").open(datagram) is None
    assert AnnouncementSealer(Secret(bytes(32)), "lab").open(datagram) is None
    assert sealer.open(datagram[:-1]) is None


def test_an_announcement_matches_the_documented_vector() -> None:
    datagram = AnnouncementSealer(SECRET, "lab", bytes).seal(b"covey")
    assert datagram[28:60].hex() == "22ec325fb1cdf4295eeab9626604c17b29f87ba0c10f362ce70e02a8ab9ac6cc"
    assert datagram[-16:].hex() == "f7b4bc5bd16211bf10532d6b25eb62fc"


RECORD_VECTOR = (
    "43565201000000000000000000000000000000000000000000000000f45ada9a66b8aee42c0b84653e7aa02ea500a0a1405408"
)


def record_sealer(mesh: str = "lab", purpose: str = "etcd") -> RecordSealer:
    return RecordSealer(SECRET, mesh, purpose, bytes)


def test_a_record_opens_only_for_its_mesh_location_and_purpose() -> None:
    record = record_sealer().seal(b"content", b"place")
    assert len(record) == 7 + SEAL_OVERHEAD
    assert record_sealer().open(record, b"place") == b"content"
    assert record_sealer().open(record, b"other") is None
    assert record_sealer("other").open(record, b"place") is None
    assert record_sealer(purpose="beacon").open(record, b"place") is None


def test_a_record_matches_the_documented_vector() -> None:
    sealed = record_sealer().seal(b"content", b"place")
    assert sealed.hex() == RECORD_VECTOR


def test_a_changed_byte_is_detected() -> None:
    record = record_sealer().seal(b"content", b"place")
    for position in range(len(record)):
        changed = record[:position] + bytes([record[position] ^ 1]) + record[position + 1 :]
        assert record_sealer().open(changed, b"place") is None


@max_examples(200)
@given(st.binary(max_size=200))
def test_arbitrary_records_raise_no_error(raw: bytes) -> None:
    assert record_sealer().open(raw, b"place") is None
    assert record_sealer().open(b"CVR\x01" + raw, b"place") is None
