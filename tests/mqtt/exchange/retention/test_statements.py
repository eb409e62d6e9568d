"""The dates in a statement."""

import math

import pytest

from covey.mqtt.exchange.retention.retained import Dating, RetainedMessage
from covey.mqtt.exchange.retention.statements import Retained
from covey.mqtt.exchange.times import UNKNOWN_DATE
from tests.mqtt.exchange.retention.retaining import OWN, batch


@pytest.mark.parametrize(
    ("dating", "expected"),
    [
        (Dating(100, 90, origin=5), Dating(160, 150, origin=5)),
        (Dating(-100, is_restored=True), Dating(UNKNOWN_DATE, is_restored=True)),
        (Dating(9e9), Dating(8e9)),
    ],
)
def test_a_receiver_gets_the_dates_by_its_own_clock(dating, expected):
    statement = Retained.repeating(RetainedMessage(batch(b"open"), 100, OWN, math.inf, dating))
    assert statement.dating(shift=60) == expected
