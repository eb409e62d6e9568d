"""Under forged requests and reports, a sender's stream continues and its responses stay bounded."""

import random
from collections.abc import Callable

import pytest

from covey.transports.pgm import constants as c
from covey.transports.pgm.options import FlowReport, NakList, PacketOption, ParitySeen
from covey.transports.pgm.packet import Ack, Data, Nak, Packet, PacketHeader, Spm, Spmr, encode_packet
from covey.transports.pgm.parity import multiplication_table, weights
from covey.transports.pgm.settings import ParitySettings, SenderSettings
from tests.transports.pgm.lines import count_lines
from tests.transports.pgm.test_sender import GROUP, NLA, PORT, Bench

GROUP_SIZE = 8
PACKETS = 64
WINDOW = 10.0
"""Seconds for which a packet can be repaired."""


def nak(*sequences: int, flags: int = 0, seen: tuple[int, ...] = ()) -> bytes:
    options: list[PacketOption] = []
    if len(sequences) > 1:
        options.append(NakList(sequences[1:]).to_option())
    if seen:
        options.append(ParitySeen(1, seen).to_option())
    return encode_packet(
        PacketHeader(PORT, 777, c.NAK, b"abcdef", flags), Nak(sequences[0], NLA, GROUP, tuple(options))
    )


def report(expected: int, window: int) -> bytes:
    options = (FlowReport(expected & 0xFFFFFFFF, window).to_option(),)
    return encode_packet(
        PacketHeader(PORT, 777, c.ACK, b"abcdef"), Ack(expected - 1 & 0xFFFFFFFF, 1, options)
    )


def sequences_of(packets: list[Packet], kind: int) -> list[int]:
    return [
        packet.body.sequence
        for packet in packets
        if packet.header.type == kind and isinstance(packet.body, Data)
    ]


def opened(*, parity: bool = False) -> Bench:
    """Return a sender with a window of `PACKETS` packets."""
    settings = SenderSettings(flow=False, parity=ParitySettings(GROUP_SIZE) if parity else None)
    bench = Bench(settings)
    bench.sleep(0.01)
    bench.sender.put([bytes(1426 * PACKETS - 10)])
    assert len(sequences_of(bench.sleep(0.01), c.ODATA)) == PACKETS
    return bench


FLOODS: dict[str, Callable[[random.Random], bytes]] = {
    "one packet": lambda _: nak(5),
    "the whole window": lambda _: nak(*range(63)),
    "any packets": lambda draw: nak(*draw.sample(range(PACKETS), 40)),
    "packets of the future": lambda draw: nak(*range(1000, 1063)),
    "packets of the past": lambda draw: nak(*range(2**32 - 70, 2**32 - 7)),
    "parity that was seen": lambda _: nak(
        *(group * 8 + 7 for group in range(8)), flags=c.OPTIONS_PARITY, seen=(255,) * 8
    ),
    "parity without numbers": lambda _: nak(*(group * 8 + 7 for group in range(8)), flags=c.OPTIONS_PARITY),
}


@pytest.mark.integration
@pytest.mark.parametrize("name", FLOODS)
def test_a_request_flood_repairs_each_packet_only_a_few_times_with_backoff(name: str) -> None:
    bench = opened(parity=name.startswith("parity"))
    draw = random.Random(name)
    repairs = 0
    for _ in range(round(WINDOW / 0.01)):
        for _ in range(2):
            bench.sender.receive_datagram(FLOODS[name](draw), "10.0.0.66", bench.now)
        output = bench.sleep(0.01)
        repairs += len(sequences_of(output, c.RDATA))
    # without a bound it would be each packet every three milliseconds, 3,333 times
    assert repairs < 30 * PACKETS


@pytest.mark.integration
@pytest.mark.parametrize("name", FLOODS)
def test_data_continues_under_a_flood_of_requests(name: str) -> None:
    bench = opened(parity=name.startswith("parity"))
    draw = random.Random(name)
    bench.sender.put([bytes(1426 * 500 - 10)])
    data, other = 0, 0
    while data < 500:
        for _ in range(200):
            bench.sender.receive_datagram(FLOODS[name](draw), "10.0.0.66", bench.now)
        for _ in range(100):
            out = bench.sender.next_datagrams(bench.now)
            if out is None:
                break
            count = len(range(0, len(out.data), out.segment))
            if out.data[4] == c.ODATA and not out.data[5] & c.OPTIONS_PARITY:
                data += count
            else:
                other += count
        bench.now += 0.01
        assert other < 2000


@pytest.mark.parametrize("name", FLOODS)
def test_a_request_costs_a_bounded_amount(name: str) -> None:
    bench = opened(parity=name.startswith("parity"))
    draw = random.Random(name)
    for _ in range(50):
        packet = FLOODS[name](draw)
        assert (
            count_lines(lambda packet=packet: bench.sender.receive_datagram(packet, "10.0.0.66", 0.0)) < 3000
        )  # type: ignore[misc]


def test_a_large_parity_request_is_answered_in_cheap_batches() -> None:
    for factor in range(256):  # these and the weights are computed once per process
        multiplication_table(factor)
    weights(tuple(range(128)), 128)
    bench = Bench(SenderSettings(flow=False, segments=1, parity=ParitySettings(128)))
    bench.sleep(0.01)
    bench.sender.put([bytes(1426 * 128 - 10)])
    bench.sleep(0.01)
    bench.sender.receive_datagram(nak(127, flags=c.OPTIONS_PARITY), "10.0.0.66", bench.now)
    assert max(count_lines(lambda: bench.sender.next_datagrams(bench.now)) for _ in range(200)) < 50_000
    assert bench.sender.statistics().parity == 128


def test_a_request_for_unsent_data_is_answered_with_the_window() -> None:
    bench = opened()
    bench.sender.receive_datagram(nak(1000), "10.0.0.2", bench.now)
    spms = [packet.body for packet in bench.sleep(0.002) if isinstance(packet.body, Spm)]
    assert [spm.lead for spm in spms] == [PACKETS - 1]


def test_spm_requests_are_answered_at_most_once_per_millisecond() -> None:
    bench = opened()
    request = encode_packet(PacketHeader(PORT, 777, c.SPMR, b"abcdef"), Spmr())
    spms = 0
    for _ in range(1000):
        for _ in range(10):
            bench.sender.receive_datagram(request, "10.0.0.66", bench.now)
        spms += len([packet for packet in bench.sleep(0.0001) if isinstance(packet.body, Spm)])
    assert spms <= 110


@pytest.mark.integration
def test_forged_receivers_block_the_sender_for_at_most_twice_the_timeout() -> None:
    bench = Bench(SenderSettings(flow=True, flow_timeout=1.0))
    bench.sleep(0.1)
    bench.sender.receive_datagram(report(0, 64), "10.0.0.2 1", bench.now)
    sent = 0
    bench.sender.put([bytes(1426 * 20_000)])
    start = bench.now
    for turn in range(2000):
        bench.sender.receive_datagram(report(0, 0), f"10.0.0.66 {turn}", bench.now)
        bench.sender.receive_datagram(report(sent, 64), "10.0.0.2 1", bench.now)
        sent += len(sequences_of(bench.sleep(0.01), c.ODATA))
        if sent >= 20_000:
            break
    assert sent >= 20_000
    assert bench.now - start < 10
