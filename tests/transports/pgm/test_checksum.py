import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.transports.pgm.checksum import are_intact, checksum_of, sums_of_payloads, word_sum


def _reference(data: bytes) -> int:
    """The checksum as RFC 1071 describes it, word by word."""
    total = 0
    for index in range(0, len(data), 2):
        total += int.from_bytes(data[index : index + 2].ljust(2, b"\0"), "big")
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


@given(st.binary(max_size=3000))
def test_agrees_with_the_sum_over_words(data: bytes) -> None:
    assert checksum_of(word_sum(data)) % 0xFFFF == _reference(data) % 0xFFFF


@pytest.mark.parametrize("size", [255, 256, 257, 1427, 1428, 1452, 9000, 65535])
def test_folding_changes_nothing(size: int) -> None:
    data = bytes(range(256)) * 256
    assert checksum_of(word_sum(data[:size])) == _reference(data[:size])


def test_a_zero_sum_is_sent_as_all_ones() -> None:
    assert checksum_of(0xFFFF) == 0xFFFF
    assert checksum_of(0) == 0xFFFF


@given(st.binary(min_size=8, max_size=2000))
def test_a_packet_with_its_checksum_is_intact(data: bytes) -> None:
    packet = bytearray(data)
    packet[6:8] = b"\0\0"
    packet[6:8] = checksum_of(word_sum(packet)).to_bytes(2, "big")
    assert word_sum(packet) == 0


pytestmark = pytest.mark.usefixtures("numpy_or_none")

SIZES = [1, 2, 3, 357, 358, 359, 716, 1425, 1426, 1427, 8926, 65_535]


def check(data: bytes, size: int, count: int) -> None:
    expected = [word_sum(data[begin : begin + size]) for begin in range(0, size * count, size)]
    assert [number * 256 % 0xFFFF for number in sums_of_payloads(data, size, count)] == expected
    assert [number * 256 % 0xFFFF for number in sums_of_payloads(memoryview(data), size, count)] == expected


@given(st.binary(min_size=1, max_size=5000), st.integers(1, 3000))
def test_bulk_sums_match_individual_sums(data: bytes, size: int) -> None:
    check(data, min(size, len(data)), max(len(data) // size, 1))


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("byte", [0, 1, 0x7F, 0xFF])
def test_no_carry_is_lost_with_equal_bytes(size: int, byte: int) -> None:
    check(bytes((byte,)) * (size * 3 + 1), size, 3)


@given(
    st.lists(st.binary(min_size=40, max_size=40), min_size=1, max_size=70),
    st.integers(8, 40),
    st.integers(0, 9),
)
def test_packets_are_intact_until_a_byte_changes(contents: list[bytes], size: int, begin: int) -> None:
    packets = bytearray(begin)
    for content in contents:
        packet = bytearray(content[:size])
        packet[6:8] = bytes(2)
        packet[6:8] = checksum_of(word_sum(packet)).to_bytes(2, "big")
        packets += packet
    assert are_intact(bytes(packets), begin, size, len(contents))
    packets[-1] ^= 1
    assert not are_intact(bytes(packets), begin, size, len(contents))


def test_many_full_datagrams_do_not_overflow_the_sum() -> None:
    assert are_intact(b"\xff" * 65_532 * 64, 0, 65_532, 64)
    assert not are_intact(b"\xff" * (65_532 * 64 - 1) + b"\xfe", 0, 65_532, 64)
