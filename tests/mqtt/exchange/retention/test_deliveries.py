"""Which subscriptions get a value that arrives after another."""

import math
import time

import pytest

from tests.mqtt.exchange.retention.retaining import Broker, batch, value


@pytest.mark.parametrize(
    ("first_lead", "payload", "lead", "is_for_all"),
    [
        (-10, b"other", -5, True),
        (-10, b"other", -20, False),
        (-10, b"first", -5, False),
        (-10, b"other", 3600, False),
        (3600, b"other", -5, True),
    ],
)
def test_only_a_newer_value_goes_to_those_who_have_the_first(first_lead, payload, lead, is_for_all):
    broker, now = Broker(), time.time()
    for data, sent in (b"first", now + first_lead), (payload, now + lead):
        broker.deliveries.offer_kept(batch(data), value(data, sent), is_peer=lambda _uuid: True)
    _, made_after = broker.router.replay.call_args.args
    assert (made_after == -math.inf) == is_for_all


@pytest.mark.parametrize("payload", [b"old", b"new"])
def test_an_older_value_makes_nobody_get_a_value_twice(payload):
    broker = Broker()
    dates = {b"new": time.time() - 5, b"old": time.time() - 10}

    def offer(data):
        before = time.perf_counter()
        broker.deliveries.offer_kept(batch(data), value(data, dates[data]), is_peer=lambda _uuid: True)
        _, made_after = broker.router.replay.call_args.args
        return before, made_after

    offered_at = {data: offer(data)[0] for data in dates}
    _, made_after = offer(payload)
    assert made_after >= offered_at[payload]
