"""The changes of a broker's own clients, and those from its file."""

import time

from covey.mqtt.exchange.retention.retained import Dating, RestoredMessage
from covey.mqtt.exchange.times import next_tick
from tests.mqtt.exchange.retention.retaining import LARGER, OWN, TOPIC, Broker, batch


def test_a_clients_message_outranks_a_change_from_a_clock_that_is_ahead():
    broker, ahead = Broker(LARGER), time.time() + 3600
    broker.hear(LARGER, b"open", ahead)
    broker.retain(batch(b"closed"))
    (told,) = broker.others.told
    assert (told.payload, told.at, broker.message.owner) == (b"closed", next_tick(ahead), OWN)
    assert told.sent < ahead


def test_an_expired_message_is_deleted_with_a_date_that_spares_newer_values():
    broker, sent = Broker(lifetime=60), time.time() - 100
    broker.restore([RestoredMessage(batch(b"open"), sent, Dating(sent, is_restored=True), None)])
    broker.expire()
    assert broker.message is None
    assert sent < broker.messages.deleted[TOPIC] < sent + 1
