"""Cards and notices on the wire."""

from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.announce.wire import (
    MAX_BODY,
    NO_TOKEN,
    Advertisement,
    OpenSealing,
    Suspicion,
    decode_advertisement,
    decode_notice,
    decode_reference,
    decode_report,
    encode_advertisement,
    encode_notice,
    encode_reference,
)
from covey.errors import ProtocolError

names = st.text(max_size=20)
advertisements = st.builds(
    Advertisement,
    names,
    st.integers(1, 65535),
    st.integers(0, 65535),
    names,
    st.dictionaries(names, st.text(max_size=50), max_size=4),
    st.lists(names, max_size=5).map(tuple),
    st.integers(0, 2**32 - 1),
    st.integers(0, 3_600_000).map(lambda ms: ms / 1000),
    st.none() | st.integers(1, 2**255 - 20).map(lambda key: key.to_bytes(32, "little")),
    st.lists(names, max_size=5).map(tuple),
    probe_interval=st.integers(0, 3_600_000).map(lambda ms: ms / 1000),
)


@pytest.mark.integration
@given(advertisements)
def test_an_advertisement_survives_a_round_trip(advertisement: Advertisement) -> None:
    encoded = encode_advertisement(advertisement)
    assert encoded is not None
    assert decode_advertisement(encoded + b"\0later additions") == advertisement


def test_an_advertisement_without_a_services_field_has_none() -> None:
    advertisement = Advertisement("n", 1, 2, groups=("g",), services=("s",))
    encoded = encode_advertisement(advertisement)
    assert encoded is not None
    assert encoded.endswith(b"\x00\x01\x01g\x00\x01\x01s")
    assert decode_advertisement(encoded[:-4]) == Advertisement("n", 1, 2, groups=("g",))


@given(st.binary(max_size=300))
def test_any_content_is_an_advertisement_or_a_protocol_error(content: bytes) -> None:
    try:
        decode_advertisement(content)
    except ProtocolError:
        pass


@pytest.mark.integration
@given(advertisements, st.data())
def test_a_damaged_advertisement_decodes_or_raises_a_protocol_error(
    advertisement: Advertisement, data: st.DataObject
) -> None:
    encoded = bytearray(encode_advertisement(advertisement) or b"")
    at = data.draw(st.integers(0, len(encoded) - 1))
    encoded[at] = data.draw(st.integers(0, 255))
    try:
        decode_advertisement(bytes(encoded[: data.draw(st.integers(0, len(encoded)))]))
    except ProtocolError:
        pass


def test_an_oversized_advertisement_is_not_encoded() -> None:
    assert encode_advertisement(Advertisement("n", 1, 1, headers={"h": "x" * MAX_BODY})) is None
    assert (
        encode_advertisement(
            Advertisement("n", 1, 1, groups=tuple(f"group {number}" for number in range(200)))
        )
        is None
    )


def test_an_advertisement_needs_a_port() -> None:
    with pytest.raises(ProtocolError, match="without a port"):
        decode_advertisement(encode_advertisement(Advertisement("n", 0, 1)) or b"")


def test_a_notice_survives_and_a_short_one_is_refused() -> None:
    body = encode_notice((1, 2), UUID(int=7).bytes, 9, (b"t" * 8, b""), b"rest")
    notice = decode_notice(body)
    assert (notice.kind, notice.flags, notice.uuid, notice.sequence) == (1, 2, UUID(int=7), 9)
    assert (notice.token, notice.echo, notice.content) == (b"t" * 8, NO_TOKEN, b"rest")
    with pytest.raises(ProtocolError):
        decode_notice(body[:41])


def test_an_indirect_probe_survives_and_a_short_one_is_refused() -> None:
    word = UUID(int=3).bytes, 1250
    assert decode_reference(encode_reference(*word)) == word
    with pytest.raises(ProtocolError):
        decode_reference(encode_reference(*word)[:-1])


@given(st.binary(max_size=200), st.integers(0, 10_000), st.integers(1, 255))
def test_a_damaged_open_datagram_is_not_opened(body: bytes, at: int, change: int) -> None:
    sealing = OpenSealing()
    datagram = bytearray(sealing.seal(body))
    assert sealing.open(bytes(datagram)) == body
    datagram[at % len(datagram)] ^= change
    assert sealing.open(bytes(datagram)) is None


@given(st.binary(max_size=64))
def test_garbage_is_not_opened(datagram: bytes) -> None:
    assert OpenSealing().open(datagram) is None


def test_the_vector_of_the_specification() -> None:
    advertisement = Advertisement("n", 5, 6, "lab", {"k": "v"}, ("g",), 1, 1.0)
    body = encode_notice(
        (1, 1), UUID(int=1).bytes, 2, (b"\x01" * 8, b"\x02" * 8), encode_advertisement(advertisement) or b""
    )
    assert OpenSealing().seal(body).hex() == VECTOR


VECTOR = (
    "435641010101000000000000000000000000000000010000000000000002010101010101010102020202020202020005"
    "0006000003e8000000010000000000000000000000000000000000000000000000000000000000000000016e036c6162"
    "0001016b000176000101670000f25b25b0"
)


@pytest.mark.parametrize("suspicion", Suspicion)
def test_a_report_survives_a_round_trip(suspicion: Suspicion) -> None:
    assert decode_report(encode_reference(UUID(int=7).bytes, suspicion.value)) == (UUID(int=7), suspicion)


@pytest.mark.parametrize("content", [bytes(19), bytes(19) + b"\x03"], ids=["short", "unknown suspicion"])
def test_a_malformed_report_is_refused(content: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode_report(content)
