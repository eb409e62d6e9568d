import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.transports.pgm.constants import ODATA, RDATA
from covey.transports.pgm.framing import Message, Packer
from covey.transports.pgm.packet import Data, decode_packet
from covey.transports.pgm.transmit_window import DataBuilder, Run, TransmitWindow, as_repair
from tests.transports.pgm.pcap import read_capture


def run(first: int, count: int, sent_at: float = 0.0) -> Run:
    return Run(first, count, b"".join(b"%08d" % (first + number) for number in range(count)), 8, sent_at)


def test_packets_are_found_by_sequence() -> None:
    window = TransmitWindow(10, 1000, 10.0)
    window.append(run(10, 3))
    window.append(run(13, 1))
    window.append(run(14, 5))
    assert [window.find(sequence) for sequence in (10, 12, 13, 18)] == [
        b"%08d" % sequence for sequence in (10, 12, 13, 18)
    ]
    assert window.find(9) is None
    assert window.find(19) is None


def test_an_empty_window_trails_its_lead_by_one() -> None:
    window = TransmitWindow(0, 1000, 10.0)
    assert (window.trail, window.lead) == (0, -1)
    assert window.find(0) is None


def test_bytes_are_bounded() -> None:
    window = TransmitWindow(0, 80, 10.0)
    for first in range(0, 100, 5):
        window.append(run(first, 5))
        assert window.byte_count <= 80
    assert (window.trail, window.lead) == (90, 99)


def test_time_is_bounded() -> None:
    window = TransmitWindow(0, 1000, 10.0)
    window.append(run(0, 2, 0.0))
    window.append(run(2, 2, 5.0))
    window.append(run(4, 2, 11.0))
    assert window.trail == 2
    window.expire(30.0)
    assert (window.trail, window.lead, window.byte_count) == (6, 5, 0)


def test_the_newest_run_always_stays() -> None:
    window = TransmitWindow(0, 8, 10.0)
    window.append(run(0, 5))
    assert window.find(0) is not None


pytestmark = pytest.mark.usefixtures("numpy_or_none")


def test_builds_the_captured_packets_byte_for_byte() -> None:
    originals = [packet.payload for packet in read_capture("basic") if packet.payload[4] == ODATA]
    gsi = decode_packet(originals[0]).header.gsi
    builder = DataBuilder(gsi, decode_packet(originals[0]).header.source_port, 5555, 1428)
    packer = Packer()
    flushes: list[list[Message]] = [
        [b"hello"],
        [[b"topic", b"part2", b""]],
        [b""],
        [b"burst%d" % number for number in range(5)],
        [bytes(number % 256 for number in range(256))],
        [bytes(number % 256 for number in range(5000))],
    ]
    sequence, built = 0, []
    for messages in flushes:
        packer.put(messages)
        run = builder.build(packer.take(1426 * 10), sequence, 0, 0.0)
        built += [run.packet(sequence + index) for index in range(run.count)]
        sequence += run.count
    assert built == originals[:9]


@given(
    st.lists(st.binary(max_size=300), min_size=1, max_size=20), st.integers(0, 2**32 + 5), st.integers(0, 50)
)
def test_packets_and_repairs_decode(messages: list[bytes], first: int, behind: int) -> None:
    builder = DataBuilder(b"abcdef", 1, 2, 101)
    packer = Packer()
    packer.put(messages)
    run = builder.build(packer.take(10_000), first, first - behind, 0.0)
    for index in range(run.count):
        original = run.packet(first + index)
        packet = decode_packet(original)
        assert packet.header.type == ODATA
        assert isinstance(packet.body, Data)
        assert packet.body.sequence == (first + index) % 2**32
        assert packet.body.trail == (first - behind) % 2**32
        repair = decode_packet(as_repair(original, first + 7))
        assert repair.header.type == RDATA
        assert isinstance(repair.body, Data)
        assert repair.body.trail == (first + 7) % 2**32
        assert repair.body.tsdu == packet.body.tsdu


def test_the_repairs_of_openpgm_are_equal_to_ours() -> None:
    packets = [packet.payload for packet in read_capture("rawpgm")]
    originals = {packet[16:20]: packet for packet in packets if packet[4] == ODATA}
    repair = next(packet for packet in packets if packet[4] == RDATA)
    other = next(iter(originals.values()))
    assert as_repair(other, 0)[:4] == repair[:4]
    assert as_repair(_as_original(repair), 0) == repair


def _as_original(repair: bytes) -> bytes:
    """Restore the original type, updating the checksum by the same rule."""
    checksum = (int.from_bytes(repair[6:8], "big") + 0x100 - 1) % 0xFFFF + 1
    return repair[:4] + bytes((ODATA,)) + repair[5:6] + checksum.to_bytes(2, "big") + repair[8:]
