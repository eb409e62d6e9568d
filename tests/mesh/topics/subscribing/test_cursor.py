"""The verdict on numbered messages."""

from random import Random

import pytest

from covey.mesh.topics.subscribing.cursor import Cursor


@pytest.fixture
def cursor():
    cursor = Cursor()
    cursor.is_counting = True
    cursor.set_number(b"t", 10)
    return cursor


@pytest.mark.parametrize(
    ("number", "count", "gap", "new"),
    [(11, 1, 0, 1), (10, 1, 0, 0), (3, 1, 0, 0), (15, 1, 4, 1), (12, 5, 0, 2), (20, 5, 5, 5), (13, 0, 3, 0)],
)
def test_messages_are_new_or_duplicates_or_follow_a_gap(cursor, number, count, gap, new):
    assert cursor.advance(b"t", number, count) == (gap, new)
    assert cursor.advance(b"t", number, count) == (0, 0)
    assert cursor.number(b"t") == max(10, number)


def test_each_number_is_accounted_for_once_in_whatever_order_numbers_are_stated(cursor):
    random = Random(1)
    stated = [random.randint(1, 1000) for _ in range(200)]
    steps = [cursor.advance(b"t", number, random.randint(0, 20)) for number in stated]
    assert min(map(min, steps)) == 0
    assert sum(map(sum, steps)) == max(stated) - 10


def test_a_cursor_with_too_many_topics_stops_counting(cursor, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.subscribing.cursor._MAX_TOPICS", 3)
    for topic in (b"a", b"b", b"c", b"d"):
        cursor.add(topic, 1)
    assert not cursor.numbers
    assert cursor.advance(b"t", 500, 1) == (0, 1)
