"""An unthrottled sender loses nothing when its receivers' reports stop for a while."""

import pytest

from covey.transports.pgm.settings import ReceiverSettings, SenderSettings
from tests.transports.pgm.simnet import Impairments, SenderHost, SimNet

SMALL = SenderSettings(window_octets=4 << 20)
"""A window that a sender at full speed overwrites within a tenth of a second."""
BUFFER = 300
STEP = 0.01
BURST = 400
"""Maximum number of messages that the application writes per iteration."""


def flood(net: SimNet, host: SenderHost, seconds: float) -> list[bytes]:
    """Publish at full speed for the given time, and return a list that fills with the messages as they are sent."""
    messages: list[bytes] = []
    end = net.now + seconds

    def write() -> None:
        if host.sender.waiting < 1 << 20:
            fresh = [b"%d" % number + bytes(1000) for number in range(len(messages), len(messages) + BURST)]
            messages.extend(fresh)
            host.sender.put(fresh)
        if net.now < end:
            net.at(STEP, write)

    write()
    return messages


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("outage", [2.1])
def test_late_first_reports_cause_delay_but_no_loss(seed: int, outage: float) -> None:
    net = SimNet(seed, Impairments(loss=(0.0, 0.01, 0.05, 0.1)[seed % 4]))
    host = net.add_sender("10.0.0.1", SMALL)
    listener = net.add_receiver("10.0.0.2", ReceiverSettings(flow_packets=BUFFER))
    begun = net.now
    net.filter = lambda _, target: target != host.address or net.now > begun + outage
    net.run(0.05 * (seed % 2))
    messages = flood(net, host, outage + 0.1)
    net.run(10.0, lambda: net.now > begun + outage + 0.2 and listener.delivered == len(messages))
    assert listener.messages() == messages
    assert listener.lost() == 0


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("pause", [1.0, 4.0])
def test_a_receiver_starved_of_cpu_loses_nothing(seed: int, pause: float) -> None:
    net = SimNet(seed, Impairments(loss=(0.0, 0.01, 0.05, 0.1)[seed % 4]))
    host = net.add_sender("10.0.0.1", SMALL)
    listener = net.add_receiver("10.0.0.2", ReceiverSettings(flow_packets=BUFFER))
    listener.buffer = BUFFER * 4 // 3
    net.run(0.05)
    messages = flood(net, host, pause + 0.2)
    net.run(0.1)
    assert len(listener.messages()) > 1000
    listener.is_stalled = True
    net.run(pause)
    listener.wake(net.now)
    net.run(10.0, lambda: listener.delivered == len(messages))
    assert listener.messages() == messages
    assert listener.lost() == 0


@pytest.mark.integration
def test_one_of_two_receivers_starved_of_cpu_for_a_second_loses_nothing() -> None:
    net = SimNet(1, Impairments(loss=0.01))
    host = net.add_sender("10.0.0.1", SMALL)
    hosts = [net.add_receiver(f"10.0.0.{n}", ReceiverSettings(flow_packets=BUFFER)) for n in (2, 3)]
    hosts[1].buffer = BUFFER * 4 // 3
    net.run(0.05)
    messages = flood(net, host, 1.4)
    net.run(0.1)
    hosts[1].is_stalled = True
    net.run(1.2)
    hosts[1].wake(net.now)
    net.run(10.0, lambda: all(receiver_host.delivered == len(messages) for receiver_host in hosts))
    assert [receiver_host.messages() for receiver_host in hosts] == [messages] * 2


def test_a_sender_without_reports_soon_reaches_full_speed() -> None:
    net = SimNet(1)
    host = net.add_sender("10.0.0.1", SMALL)
    flood(net, host, 4.0)
    net.run(3.4)
    held_back = host.sender.statistics().packets
    net.run(0.5)
    assert held_back <= SMALL.window_octets // 2 // SMALL.tsdu + 128
    assert host.sender.statistics().packets > 5 * held_back
