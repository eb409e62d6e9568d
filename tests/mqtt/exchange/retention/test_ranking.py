"""How a retained message ranks among the values of the mesh."""

import time

import pytest
from msgspec.structs import replace

from covey.mqtt.exchange.retention.retained import Dating, RestoredMessage
from tests.mqtt.exchange.retention.retaining import LARGER, TOPIC, Broker, batch, value


@pytest.mark.parametrize(("lead", "expected"), [(-5, True), (5, False), (3600, True)])
def test_a_message_supersedes_older_values_and_those_from_the_future(lead, expected):
    broker, at = Broker(LARGER), time.time() - 10
    broker.hear(LARGER, b"open", at)
    assert broker.ranking.supersedes(value(b"closed", at + lead)) == expected


def test_a_message_is_dated_after_a_replaced_value_that_a_wrong_clock_makes_newer():
    broker, now = Broker(), time.time()
    broker.restore([RestoredMessage(batch(b"new"), now - 50, Dating(now - 50, is_restored=True), None)])
    replaced = value(b"old", now - 60)
    broker.ranking.correct_rank(replaced)
    broker.ranking.correct_rank(replace(replaced, shift=30 * 10**9))
    _, sent, _ = broker.mesh.keep.call_args.args
    assert now - 30 < sent < now - 29
    broker.mesh.repeat.assert_called_once_with(TOPIC)
