"""Which replaced message may return."""

import math

import pytest

from covey.mqtt.exchange.retention.retained import Dating, RetainedMessage
from covey.mqtt.exchange.retention.reversals import Replaced, Reversals
from tests.mqtt.exchange.retention.retaining import LARGER, OWN, PROGRAM, TOPIC, batch


def message(payload, at, **fields):
    return RetainedMessage(batch(payload), at, OWN, math.inf, Dating(at), **fields)


def test_the_message_from_before_all_values_of_a_program_is_held_for_that_program():
    reversals, original = Reversals(), message(b"original", 10)
    reversals.remember(TOPIC, Replaced(original, PROGRAM, 20, b""))
    reversals.remember(TOPIC, Replaced(message(b"copy", 20), PROGRAM, 30, b""))
    assert reversals.take(TOPIC, LARGER) is None
    assert reversals.take(TOPIC, PROGRAM) == (original, PROGRAM, 30, b"")
    assert reversals.get(TOPIC) is None


@pytest.mark.parametrize("displaced", [None, message(b"online", 10)])
def test_a_false_will_does_not_return(displaced):
    reversals, will = Reversals(), message(b"offline", 10, presumed_dead=LARGER, displaced=displaced)
    reversals.remember(TOPIC, Replaced(will, PROGRAM, 20, b""))
    reversals.withdraw_wills(LARGER)
    assert reversals.get(TOPIC) == (displaced and (displaced, PROGRAM, 20, b""))
