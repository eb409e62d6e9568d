"""The record of replaced values recognizes them by any path, and nothing that is newer."""

from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.properties import encode_properties
from covey.mesh.topics.state.marks import LAST_WORDS, RESTORED, origin_mark
from covey.mqtt.exchange.retention.predecessors import Predecessor, Predecessors

SECOND = 10**9
PANEL, OTHER = UUID(int=1), UUID(int=2)
AS_RESTORED = {RESTORED: "0"}


def value(publisher, seconds, data=b"open", marks=None):
    properties = encode_properties(marks)
    return TopicMessage("door", data, Peer(publisher, "", ""), int(seconds * SECOND), _properties=properties)


def last_words(author):
    return value(author, 50, b"offline", {LAST_WORDS: str(SECOND)})


def recorded(*values):
    predecessors = Predecessors(lambda _topic: None)
    for one in values:
        predecessors.add("door", Predecessor.of_value(one))
    return predecessors


@pytest.mark.parametrize(
    ("candidate", "is_recognized"),
    [
        (value(PANEL, 100), True),
        (value(PANEL, 99, b"earlier"), True),
        (value(PANEL, 101), False),
        (value(PANEL, 100.05), False),
        (value(OTHER, 100), False),
        (value(OTHER, 100, marks=AS_RESTORED), True),
        (value(OTHER, 3700, marks=AS_RESTORED | origin_mark(100)), True),
        (value(OTHER, 100, b"closed", AS_RESTORED), False),
        (value(OTHER, 99, marks=AS_RESTORED), False),
        (last_words(PANEL), False),
    ],
)
def test_a_value_is_recognized_by_its_publisher_or_as_a_copy(candidate, is_recognized):
    predecessors = recorded(value(PANEL, 100), value(PANEL, 10))
    restored = recorded()
    restored.restore("door", predecessors.encode("door"))
    assert (candidate in predecessors) == (candidate in restored) == is_recognized


def test_an_original_is_recognized_by_its_restored_copy():
    assert value(PANEL, 100) in recorded(value(OTHER, 100, marks=AS_RESTORED))


def test_a_pending_value_counts_only_after_a_later_change():
    predecessors = recorded()
    for publisher, sent in ((PANEL, 100), (OTHER, 200)):
        predecessors.note_pending("door", Predecessor.of_value(value(publisher, sent)), sent)
    assert value(PANEL, 100) not in predecessors
    predecessors.replace_pending("door", 150)
    assert value(PANEL, 100) in predecessors
    assert value(OTHER, 200) not in predecessors


@pytest.mark.parametrize("is_replaced_first", [False, True])
def test_a_death_is_forgotten_when_its_node_returns(is_replaced_first):
    predecessors = recorded(last_words(OTHER))
    predecessors.note_pending("door", Predecessor.of_value(last_words(PANEL)), 100)
    if is_replaced_first:
        predecessors.replace_pending("door", 150)
    predecessors.withdraw_death("door", PANEL)
    predecessors.replace_pending("door", 150)
    assert last_words(PANEL) not in predecessors
    assert last_words(OTHER) in predecessors


def test_the_record_of_a_topic_is_bounded_and_keeps_the_latest_publishers():
    values = [value(UUID(int=number), number) for number in range(1, 1000)]
    predecessors = recorded(*values)
    assert len(predecessors.encode("door")) < 320
    assert [one in predecessors for one in (values[0], values[-8], values[-1])] == [False, True, True]


def test_a_damaged_record_is_ignored():
    predecessors = recorded()
    predecessors.restore("door", b"damaged")
    assert value(PANEL, 100) not in predecessors
