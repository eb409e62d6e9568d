import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import PgmError
from covey.transports.pgm.constants import OPT_FIN
from covey.transports.pgm.options import (
    MAX_OPTIONS,
    FlowReport,
    Fragment,
    JoinOption,
    NakList,
    PacketOption,
    ParityGroup,
    ParityParameters,
    ParitySeen,
    decode_options,
    encode_options,
    find_option,
)

TYPED = [
    Fragment(1, 1424, 4000),
    NakList((4, 5)),
    NakList(tuple(range(62))),
    JoinOption(7),
    ParityParameters(2, 64),
    ParityGroup(1),
    ParitySeen(7, (3,)),
    FlowReport(5, 128),
]


@pytest.mark.parametrize("value", TYPED, ids=repr)
def test_every_option_survives_the_round_trip(value: Fragment) -> None:
    block = encode_options([value.to_option(), PacketOption(OPT_FIN)])
    (option, last), end = decode_options(block, 0)
    assert end == len(block)
    assert last.type == OPT_FIN
    assert type(value).from_option(option) == value


@pytest.mark.parametrize("value", TYPED, ids=repr)
def test_an_option_of_the_wrong_size_is_refused(value: Fragment) -> None:
    option = value.to_option()
    with pytest.raises(PgmError):
        type(value).from_option(PacketOption(option.type, option.value[:-1]))


def test_no_options_take_no_space() -> None:
    assert encode_options([]) == b""


def test_reserved_bytes_are_kept() -> None:
    block = bytes.fromhex("00040010820c57000000000400000005")
    options, _ = decode_options(block, 0)
    assert encode_options(options) == block


@pytest.mark.parametrize(
    "block",
    [
        "0004",  # truncated
        "01040008 8e040000",  # does not start with OPT_LENGTH
        "00050008 8e040000",  # OPT_LENGTH of another length
        "000400ff 8e040000",  # longer than the packet
        "00040004",  # no option at all
        "00040008 8e000000",  # an option of length zero: Debian's subscriber spins forever on it
        "00040008 8e030000",
        "00040008 8e050000",  # past the block
        "00040008 0e040000",  # no end mark
        "0004000c 8e040000 8e040000",  # an end mark before the end
    ],
)
def test_a_malformed_block_is_refused(block: str) -> None:
    with pytest.raises(PgmError):
        decode_options(bytes.fromhex(block), 0)


def test_too_many_options_are_refused() -> None:
    full = [PacketOption(OPT_FIN)] * MAX_OPTIONS
    assert len(decode_options(encode_options(full), 0)[0]) == MAX_OPTIONS
    with pytest.raises(PgmError, match="too many"):
        decode_options(encode_options([*full, PacketOption(OPT_FIN)]), 0)


@given(st.binary(max_size=64))
def test_random_input_raises_only_the_documented_error(noise: bytes) -> None:
    try:
        options, end = decode_options(noise, 0)
    except PgmError:
        return
    assert encode_options(options) == noise[:end]


def test_a_missing_option_is_none() -> None:
    assert find_option([PacketOption(1)], 2) is None
