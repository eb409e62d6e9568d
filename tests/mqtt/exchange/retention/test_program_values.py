"""What becomes of a retained message when a program changes its topic."""

import time

import pytest

from covey.mesh.topics.properties import DELETED, RETAINED
from covey.mesh.topics.state.dates import COPY_LAG
from tests.mqtt.exchange.retention.retaining import LARGER, PROGRAM, TOPIC, Broker, value

FROM_RETAIN = {RETAINED: "1"}


@pytest.fixture
def broker():
    broker = Broker(LARGER)
    broker.hear(LARGER, b"95", time.time() - 10)
    return broker


@pytest.mark.parametrize(
    ("lead", "marks", "is_stored", "expected"),
    [
        (1, None, False, None),
        (1, None, True, b"30"),
        (1, FROM_RETAIN, False, b"30"),
        (0.01, None, True, b"95"),
        (0.01, FROM_RETAIN, False, b"30"),
        (-0.01, FROM_RETAIN, False, b"95"),
    ],
)
def test_a_later_value_replaces_the_message_and_is_copied_if_it_lasts(
    broker, lead, marks, is_stored, expected
):
    broker.program_values.yield_to(value(b"30", broker.message.at + lead, marks, stored=is_stored))
    assert broker.payload == expected


def test_a_copy_does_not_yield_to_a_value_from_just_before_its_original(broker):
    sent = broker.message.at + 5
    broker.program_values.yield_to(value(b"30", sent, FROM_RETAIN))
    assert broker.message.dating.sent == pytest.approx(sent - COPY_LAG, abs=0.001)
    broker.program_values.yield_to(value(b"20", sent - 0.15, FROM_RETAIN))
    assert broker.payload == b"30"


def test_the_message_returns_when_the_value_is_forgotten(broker):
    broker.program_values.yield_to(value(b"30", broker.message.at + 1))
    broker.program_values.withdraw(TOPIC, PROGRAM)
    assert broker.payload == b"95"


@pytest.mark.parametrize(("lead", "expected"), [(1, None), (-1, b"95")])
def test_only_a_later_deletion_ends_the_message(broker, lead, expected):
    broker.program_values.learn(value(b"", broker.message.at + lead, {DELETED: "1"}))
    assert broker.payload == expected
