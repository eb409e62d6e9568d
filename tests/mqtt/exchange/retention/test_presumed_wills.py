"""The will of a lost broker's client."""

import time

from covey.mqtt.exchange.retention.statements import Retained
from covey.mqtt.exchange.times import time_of_will
from tests.mqtt.exchange.retention.retaining import LARGER, Broker, batch


def lose(broker, last_seen):
    broker.others.remove(LARGER)
    broker.presumed_wills.broker_lost(LARGER, [Retained.of(batch(b"offline", will_of="tag"), 0.0)], last_seen)


async def test_the_message_before_a_will_returns_with_its_broker():
    broker, at = Broker(LARGER), time.time() - 10
    broker.hear(LARGER, b"online", at)
    lose(broker, last_seen=at + 5)
    assert (broker.payload, broker.message.at) == (b"offline", time_of_will(at))
    broker.presumed_wills.withdraw_wills(LARGER)
    assert (broker.payload, broker.message.at) == (b"online", at)


async def test_a_will_spares_what_was_retained_elsewhere_after_its_broker_fell_silent():
    broker = Broker(LARGER)
    broker.retain(batch(b"online"))
    lose(broker, last_seen=time.time() - 5)
    assert broker.payload == b"online"
