from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.beacon import SealedBeacons
from covey.discovery.gossip.wire import (
    ControlMessage,
    Message,
    OpenTuples,
    Publish,
    Record,
    SealedTuples,
    decode,
    encode,
)
from covey.discovery.medium import Announcement
from covey.discovery.record import Discard
from covey.errors import ProtocolError
from covey.security.mesh_seals import BeaconSealer
from covey.security.secret import Secret
from covey.security.z85 import encode_z85
from tests.properties import max_examples

TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=60)
MESSAGES = st.sampled_from(
    [ControlMessage.HELLO, ControlMessage.PING, ControlMessage.PONG, ControlMessage.INVALID]
) | st.builds(Publish, TEXT, TEXT, st.integers(0, 2**32 - 1))


def test_messages_match_the_grammar() -> None:
    assert encode(ControlMessage.HELLO).hex() == "aaa00101"
    assert encode(ControlMessage.PING).hex() == "aaa00301"
    published = encode(Publish("k", "val", 1000))
    assert published.hex() == "aaa00201" + "016b" + "00000003" + "76616c" + "000003e8"


@pytest.mark.integration
@given(MESSAGES)
@max_examples(200)
def test_decodes_what_it_encodes(message: Message) -> None:
    assert decode(encode(message)) == message


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        b"\xaa\xa0\x01",
        bytes.fromhex("aaa00102"),
        bytes.fromhex("aaa10101"),
        bytes.fromhex("aaa00601"),
        bytes.fromhex("aaa0010100"),
        bytes.fromhex("aaa00201"),
        bytes.fromhex("aaa0020105"),
        bytes.fromhex("aaa00201016bffffffff"),
        bytes.fromhex("aaa00201016b0000000376616c000003"),
        bytes.fromhex("aaa00201016b0000000376616c000003e800"),
        bytes.fromhex("aaa0020101ff0000000376616c000003e8"),
        bytes.fromhex("aaa00201") + b"\x01k" + (5000).to_bytes(4, "big") + bytes(5004),
    ],
)
def test_refuses_what_is_no_gossip(frame: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode(frame)


@pytest.mark.integration
@given(st.binary(max_size=40), st.booleans())
@max_examples(300)
def test_garbage_raises_nothing_but_malformed_gossip(data: bytes, is_signed: bool) -> None:
    frame = b"\xaa\xa0\x02\x01" + data if is_signed else data
    try:
        message = decode(frame)
    except ProtocolError:
        return
    assert encode(message) == frame


def test_tuples_that_are_too_long_are_refused() -> None:
    with pytest.raises(ValueError, match="too long"):
        encode(Publish("k" * 256, ""))
    with pytest.raises(ValueError, match="too long"):
        encode(Publish("k", "v" * 5000))


NODE = UUID("00112233445566778899aabbccddeeff")
KEY = bytes(range(32))
NO_HOSTS = (
    "999.1.1.1",
    "1.2.3.4.5",
    "10.0.0.08",
    "a:b",
    "a..b",
    "a" * 64,
    "eth1:0;h",
    "0.0.0.0",
    "224.0.0.1",
)


def sealed(mesh: str = "lab") -> SealedTuples:
    return SealedTuples(SealedBeacons(BeaconSealer(Secret(bytes(32)), mesh), 1000), "a1b2")


def test_open_tuples_are_those_of_zyre() -> None:
    key, value = OpenTuples().encode(Announcement(NODE, 4000), "10.0.0.1")
    assert (key, value) == ("00112233445566778899AABBCCDDEEFF", "tcp://10.0.0.1:4000")
    assert OpenTuples().decode(key, value) == Record(NODE, "tcp://10.0.0.1:4000")


def test_open_tuples_may_carry_a_key() -> None:
    key, value = OpenTuples().encode(Announcement(NODE, 4000, KEY), "fd00::1")
    assert value == f"tcp://[fd00::1]:4000|{encode_z85(KEY)}"
    assert OpenTuples().decode(key, value) == Record(NODE, "tcp://[fd00::1]:4000", KEY)


@pytest.mark.parametrize(
    ("key", "value", "verdict"),
    [
        ("inproc-1", "service1", Discard.FOREIGN),
        (NODE.hex, "", Discard.MALFORMED),
        (NODE.hex, "ipc:///tmp/x", Discard.MALFORMED),
        (NODE.hex, "tcp://10.0.0.1:99999", Discard.MALFORMED),
        (NODE.hex, "tcp://10.0.0.1", Discard.MALFORMED),
        *((NODE.hex, f"tcp://{host}:5", Discard.MALFORMED) for host in NO_HOSTS),
        (str(NODE), "tcp://10.0.0.1:5", Discard.FOREIGN),
        (f"{{{NODE}}}", "tcp://10.0.0.1:5", Discard.FOREIGN),
        (NODE.urn, "tcp://10.0.0.1:5", Discard.FOREIGN),
    ],
)
def test_foreign_and_malformed_tuples_are_distinguished(key: str, value: str, verdict: Discard) -> None:
    assert OpenTuples().decode(key, value) is verdict


def test_an_invalid_key_is_ignored() -> None:
    assert OpenTuples().decode(NODE.hex, "tcp://h:1|nonsense") == Record(NODE, "tcp://h:1")


def test_sealed_tuples_reveal_only_the_host_to_non_members() -> None:
    key, value = sealed().encode(Announcement(NODE, 4000, KEY), "10.0.0.1")
    assert key == "covey-a1b2-0"
    assert value.endswith("|10.0.0.1")
    assert sealed().decode(key, value) == Record(NODE, "tcp://10.0.0.1:4000", KEY, 1000)
    assert sealed("other").decode(key, value) is Discard.FOREIGN
    assert OpenTuples().decode(key, value) is Discard.FOREIGN


def test_a_node_keeps_its_key_and_others_get_their_own() -> None:
    codec = sealed()
    first = codec.encode(Announcement(NODE, 4000, KEY), "h")
    other = codec.encode(Announcement(UUID(int=1), 4000, KEY), "h")
    again = codec.encode(Announcement(NODE, 4000, KEY), "h")
    assert first[0] == again[0] != other[0]
    assert codec.is_self_published(first[0])
    assert not codec.is_self_published(other[0])
    assert codec.key(UUID(int=1)) == other[0] != codec.key(UUID(int=2))


@pytest.mark.integration
@given(st.text(max_size=60), st.text(max_size=200), st.booleans())
@max_examples(200)
def test_garbage_never_raises(key: str, value: str, is_ours: bool) -> None:
    key = f"covey-{key}" if is_ours else NODE.hex
    for codec in (OpenTuples(), sealed()):
        assert isinstance(codec.decode(key, value), Record | Discard)
