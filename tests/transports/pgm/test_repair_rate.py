"""The repairs of a sender with a fixed rate are bounded, and shared fairly."""

import pytest

from covey.transports.pgm import constants as c
from covey.transports.pgm.settings import ParitySettings, SenderSettings
from covey.util.rate_limits import TokenBucket
from tests.transports.pgm.simnet import Impairments, SimNet
from tests.transports.pgm.test_sender import Bench

RATE = 500_000.0
PER_TICK = 6
TICK = 0.02
"""Six packets in each tick take 88% of the rate."""


def feed(net: SimNet, seconds: float, parity: ParitySettings | None = None) -> tuple[int, int]:
    """Return the number of messages sent, and the most by which the first receiver was ever behind."""
    settings = SenderSettings(rate=RATE, parity=parity, segments=1 if parity else 45)
    sender = net.add_sender("10.0.0.1", settings).sender
    sender.waits_for_receivers = False
    net.run(0.1)
    sent = 0
    backlog = 0
    for _ in range(round(seconds / TICK)):
        sender.put([bytes(1410)] * PER_TICK)
        sent += PER_TICK
        net.run(TICK)
        backlog = max(backlog, sent - net.receivers[0].delivered)
    return sent, backlog


@pytest.mark.integration
@pytest.mark.parametrize("parity", [None, ParitySettings(8)], ids=["plain", "parity"])
def test_a_slow_port_neither_floods_the_group_nor_delays_the_repairs_of_others(
    parity: ParitySettings | None,
) -> None:
    net = SimNet(1, Impairments(loss=0.05))
    net.add_receiver("10.0.0.2")
    slow = net.add_receiver("10.0.0.3")
    port = TokenBucket(RATE / 4, 16_000)
    net.filter = lambda packet, target: target != slow.address or port.take(net.now, len(packet))
    _, backlog = feed(net, 4.0, parity)
    repairs = sum(len(packet) for _, packet in net.sent if packet[c.TYPE_OFFSET] == c.RDATA)
    assert RATE < repairs <= 4.0 * RATE + c.MIN_BURST
    assert backlog * TICK / PER_TICK < 0.3


@pytest.mark.integration
def test_many_receivers_with_five_percent_loss_get_everything() -> None:
    net = SimNet(1, Impairments(loss=0.05))
    hosts = [net.add_receiver(f"10.0.1.{number}") for number in range(1, 21)]
    sent, _ = feed(net, 2.0)
    net.run(0.5)
    assert [host.delivered for host in hosts] == [sent] * len(hosts)


def test_packets_that_are_requested_again_and_again_get_a_quarter_of_the_rate() -> None:
    bench = Bench(SenderSettings(flow=False, rate=100_000.0))
    bench.sender.put([bytes(1426 * 20)])
    sent = []
    for _ in range(80):
        bench.nak(*range(20))
        bench.sleep(0.1)
        sent.append(bench.sender.statistics().repair_octets)
    assert (sent[-1] - sent[-21]) / 2.0 == pytest.approx(25_000, rel=0.2)


def test_proactive_parity_is_not_limited() -> None:
    bench = Bench(SenderSettings(flow=False, rate=1000.0, parity=ParitySettings(4, proactive=12)))
    bench.sender.put([bytes(1426 * 40 - 10)])
    bench.output()
    assert bench.sender.statistics().parity == 120


def test_data_gets_most_of_a_link_that_is_too_slow_for_data_and_repairs() -> None:
    bench = Bench(SenderSettings(flow=False, rate=1e9, segments=1))
    bench.sender.waits_for_receivers = False
    bench.sender.put([bytes(1426 * 126)])
    bench.output()
    bench.nak(*range(63))
    bench.nak(*range(63, 126))
    bench.sender.put([bytes(1426 * 500)])
    kinds = [bench.sender.next_datagrams(bench.now).data[c.TYPE_OFFSET] for _ in range(400)]
    assert kinds.count(c.ODATA) > 3 * kinds.count(c.RDATA) > 0
