"""What happens when a sender ends while a receiver is behind."""

import pytest

from covey.transports.pgm import constants as c
from covey.transports.pgm.events import SourceJoined, SourceLeft
from covey.transports.pgm.settings import ReceiverSettings, SenderSettings
from tests.transports.pgm.simnet import Impairments, SimNet

RATE = 2_000_000.0


class Feed:
    """A sender with a fixed rate, and two receivers that it has heard from."""

    def __init__(self, *, loss: float = 0.0, seed: int = 1, window_seconds: float = 10.0) -> None:
        self.net = SimNet(seed, Impairments(loss=loss))
        settings = SenderSettings(rate=RATE, window_seconds=window_seconds)
        self.sender = self.net.add_sender("10.0.0.1", settings).sender
        self.sender.waits_for_receivers = False
        self.healthy = self.net.add_receiver("10.0.0.2")
        self.slow = self.net.add_receiver("10.0.0.3")
        self.slow.buffer = 20
        self.messages: list[bytes] = []
        self.net.run(1.0)

    def send(self, count: int) -> None:
        self.messages = [b"%1400d" % number for number in range(count)]
        self.sender.put(self.messages)
        self.net.run(10.0, lambda: not self.sender.waiting)

    def close(self) -> float:
        """Return how many seconds closing takes."""
        began = self.net.now
        self.sender.close(began)
        self.net.run(100.0, lambda: self.sender.is_done)
        self.net.senders.clear()
        return self.net.now - began


def test_a_receiver_that_was_busy_gets_the_end_and_the_others_get_it_once() -> None:
    feed = Feed()
    feed.slow.is_stalled = True
    feed.send(200)
    feed.net.at(7.0, lambda: feed.slow.wake(feed.net.now))
    assert feed.close() < 9.0
    for host in (feed.healthy, feed.slow):
        assert host.messages() == feed.messages
        assert [type(event) for event in host.events].count(SourceJoined) == 1
        assert isinstance(host.events[-1], SourceLeft)


def test_closing_does_not_wait_for_a_receiver_that_catches_up_and_exits_at_once() -> None:
    feed = Feed()
    feed.slow.is_stalled = True
    feed.send(50)
    feed.sender.close(feed.net.now)
    feed.net.run(0.5)
    feed.slow.wake(feed.net.now)
    feed.net.run(1.0, lambda: feed.slow.delivered == 50)
    feed.slow.receiver.close()
    feed.net.pump()
    feed.net.receivers.remove(feed.slow)
    assert feed.close() < 1.5


@pytest.mark.parametrize("seed", range(5))
def test_closing_takes_a_second_if_all_have_kept_up_despite_loss(seed: int) -> None:
    feed = Feed(loss=0.1, seed=seed)
    feed.send(50)
    assert feed.close() < 1.5
    assert feed.healthy.messages() == feed.slow.messages() == feed.messages


def test_closing_waits_no_longer_than_packets_can_be_repaired() -> None:
    feed = Feed(window_seconds=3.0)
    feed.net.filter = lambda packet, target: target != feed.slow.address or packet[c.TYPE_OFFSET] == c.SPM
    feed.send(10)
    assert 2.9 < feed.close() <= 3.0


@pytest.mark.parametrize("is_alive", [False, True])
def test_closing_does_not_wait_for_a_receiver_that_has_long_been_silent(is_alive: bool) -> None:
    feed = Feed()
    feed.net.receivers.remove(feed.slow)
    for _ in range(25):
        feed.send(1)
        feed.net.run(1.0)
        if is_alive:
            feed.slow.receiver.keep_alive()
            for packet in feed.slow.receiver.datagrams_to_send():
                feed.sender.receive_datagram(packet.data, feed.slow.address, feed.net.now)
    assert feed.close() == pytest.approx(10.0 if is_alive else 1.0, abs=0.2)


@pytest.mark.integration
def test_a_large_gap_is_reported_in_time_when_the_sender_has_gone() -> None:
    feed = Feed()
    feed.net.filter = lambda packet, target: target != feed.slow.address or packet[c.TYPE_OFFSET] == c.SPM
    feed.send(3000)
    feed.sender.close(feed.net.now)
    feed.net.run(0.1)
    feed.net.senders.clear()
    feed.net.run(10.0)
    assert feed.slow.lost() == feed.sender.statistics().packets
    assert isinstance(feed.slow.events[-1], SourceLeft)


def test_what_a_silent_source_still_owes_is_reported_when_it_is_forgotten() -> None:
    net = SimNet(1)
    sender = net.add_sender("10.0.0.1").sender
    host = net.add_receiver("10.0.0.2", ReceiverSettings(source_timeout=2.0))
    net.filter = lambda packet, _: packet[c.TYPE_OFFSET] == c.SPM
    net.run(0.1)
    sender.put([b"lost"])
    net.run(0.1)
    net.senders.clear()
    net.run(3.0)
    assert host.lost() == 1


@pytest.mark.integration
def test_a_large_gap_is_not_given_up_while_its_repairs_arrive() -> None:
    feed = Feed(window_seconds=60.0)
    impatient = feed.net.add_receiver("10.0.0.4", ReceiverSettings(give_up=1.0))
    feed.net.run(2.0)
    impatient.buffer = 0
    impatient.is_stalled = True
    feed.send(3000)
    impatient.wake(feed.net.now)
    feed.close()
    assert impatient.messages() == feed.messages
