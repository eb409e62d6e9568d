"""What a cursor leaves out."""

from itertools import count

import pytest

from covey.mesh.topics.log import cursor
from covey.mesh.topics.log.cursor import CursorOwner
from covey.mesh.topics.log.log import Log
from covey.mesh.topics.log.topic import Topic
from covey.mesh.topics.pattern import TopicPattern


def queue_up(sizes, subscriptions=1):
    """Publish to subscriptions that take nothing. Return their owner, and the number of dropped messages."""
    log, owner, dropped = Log(count(1).__next__, Topic), CursorOwner(), []
    owner.on_drop = lambda counts: dropped.append(counts.total())
    for number in range(subscriptions):
        log.follow(log.add_cursor(owner, number), TopicPattern(""))
    for size in sizes:
        log.publish(log.topic("t"), 0, bytes(size))
        log.flush()
    return owner, sum(dropped)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(cursor, "MAX_QUEUED_BYTES", 1_000_000)
    monkeypatch.setattr(cursor, "MAX_QUEUED_BATCHES", 200)


def test_overlapping_subscriptions_count_a_batch_once():
    _, dropped = queue_up([10_000] * 90, subscriptions=3)
    assert dropped == 0


@pytest.mark.parametrize(("size", "messages"), [(0, 201), (10_000, 100)])
@pytest.mark.parametrize("subscriptions", [1, 3])
def test_a_full_queue_drops_about_a_tenth(size, messages, subscriptions):
    _, dropped = queue_up([size] * messages, subscriptions)
    assert 0.08 < dropped / subscriptions / messages < 0.12


def test_large_messages_behind_small_ones_keep_to_the_limit():
    owner, _ = queue_up([0] * 150 + [300_000] * 8)
    assert owner.loose_bytes <= 1_000_000


@pytest.mark.parametrize(("burst_at", "left"), [(1100, "bab"), (1900, "abab")])
def test_max_age_passes_over_fresh_messages_only_if_they_expire_soon(burst_at, left):
    times = []
    log = Log(lambda: times[-1] if times else 1, Topic)
    viewer = log.add_cursor(CursorOwner(), 1, max_age=1000)
    log.follow(viewer, TopicPattern(""))
    for time, name in [(500, "b"), (burst_at, "a"), (burst_at + 20, "b"), (1950, "a"), (1970, "b")]:
        times.append(time)
        log.publish(log.topic(name), 0, b"")
        log.flush()
    viewer.refresh(2000)
    assert "".join(row.name for batch in viewer.unsent for row in batch.rows()) == left
