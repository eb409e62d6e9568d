"""Which of two brokers' changes wins."""

import time

import pytest
from msgspec.structs import replace

from covey.mqtt.exchange.retention.statements import Retained
from tests.mqtt.exchange.retention.retaining import LARGER, OWN, SMALLER, Broker, batch


def test_the_latest_statement_wins_in_any_order():
    now = time.time()
    changes = [(SMALLER, b"old", now - 2), (LARGER, b"new", now - 1)]
    for order, results in (changes, [True, True]), (changes[::-1], [True, False]):
        broker = Broker(SMALLER, LARGER)
        assert [broker.hear(*change) for change in order] == results
        assert broker.payload == b"new"


@pytest.mark.parametrize(("other", "owner"), [(SMALLER, SMALLER), (LARGER, OWN)])
def test_the_smaller_uuid_owns_a_message_that_two_brokers_keep(other, owner):
    broker = Broker(other)
    broker.retain(batch(b"open"))
    broker.hear(other, b"open", broker.message.at)
    assert broker.message.owner == owner


@pytest.mark.parametrize(("age", "is_outranked"), [(60, True), (0, False)])
def test_an_older_change_from_a_clock_that_is_ahead_is_outranked(age, is_outranked):
    broker = Broker(LARGER)
    broker.retain(batch(b"new"))
    at = broker.message.at + 3600 - age
    change = replace(Retained.of(batch(b"old"), at), is_repeated=True)
    assert broker.replication.outrank_older(change, LARGER, change.dating(shift=-3600)) == is_outranked
    assert (broker.others.told[-1].at > at) == is_outranked
