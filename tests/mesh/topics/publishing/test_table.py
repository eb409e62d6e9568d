"""The memory use and counters of a node's topics."""

from __future__ import annotations

import random
import tracemalloc

import pytest

import covey.mesh.topics.publishing.table as table
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.publishing.publisher import TopicPublisher
from covey.mesh.topics.wire import LARGE, PREVIEW_BYTES


async def test_old_topics_are_evicted_unless_they_keep_a_value_and_their_messages_still_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(table, "_MAX_TOPICS", 10)
    async with TopicPublisher(linger=0) as publisher:
        for number in range(100):
            publisher.table.publish(f"t/{number:02}", b"", keep=number % 20 == 0)
            publisher.table.publish(f"t/{number:02}", b"")
            assert publisher.table.published == 2 * (number + 1)
        kept = ["t/00", "t/20", "t/40", "t/60", "t/80"]
        assert [topic for topic, *_ in publisher.table.kept(TopicPattern("t/"))] == kept
        left = [*kept, "t/95", "t/96", "t/97", "t/98", "t/99"]
        assert [topic.name for topic in publisher.table.index.with_prefix(b"t/")] == left
        publisher.forget("t/00")
        for number in range(5):
            publisher.table.publish(f"new/{number}", b"")
        publisher.table.publish("new/5", b"")
        assert "t/00" not in publisher.table.topics
        assert publisher.table.published == 206


async def test_kept_topics_beyond_the_limit_replace_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "_MAX_TOPICS", 10)
    async with TopicPublisher(linger=0) as publisher:
        for number in range(50):
            publisher.publish(f"t/{number}", b"", keep=1)
        assert len(publisher.table.topics) == 50


@pytest.mark.parametrize("data", [[b"one", b"two", b"six"], [b"one", b"three", b""], [b"one"]])
async def test_messages_published_in_one_step_count_like_others(data: list[bytes]) -> None:
    async with TopicPublisher(linger=0) as publisher:
        for _ in range(3):
            assert publisher.table.publish_many("t", data) == 0
        assert publisher.table.published == 3 * len(data)
        topic = publisher.table.topics["t"]
        assert (topic.size_bytes, topic.last[3]) == (3 * sum(map(len, data)), data[-1])


async def test_topics_stay_sorted_while_they_come_and_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "_MAX_TOPICS", 300)
    choose = random.Random(7)
    async with TopicPublisher(linger=0) as publisher:
        topics = publisher.table
        for _ in range(300):
            for _ in range(choose.choice([0, 1, 5, 150])):
                topics.publish(f"{choose.randrange(10)}/{choose.randrange(100)}", b"")
            prefix = f"{choose.randrange(10)}/"
            expected = sorted(name for name in topics.topics if name.startswith(prefix))
            assert [topic.name for topic in topics.index.with_prefix(prefix.encode())] == expected


async def test_long_topic_names_take_bounded_memory() -> None:
    async with TopicPublisher(linger=0) as publisher:
        publisher.publish("kept", b"", keep=1)
        tracemalloc.start()
        try:
            for number in range(600):
                publisher.publish(str(number).ljust(65_000), b"")
                if number % 50 == 0:
                    assert [topic.name for topic in publisher.table.index.with_prefix(b"k")] == ["kept"]
            size, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert size < 48 << 20


@pytest.mark.parametrize(("size", "keep"), [(5, 0), (5, 1), (LARGE, 0)])
async def test_a_batch_updates_the_size_and_newest_message_of_each_topic(size: int, keep: int) -> None:
    async with TopicPublisher(linger=0) as publisher:
        for data in (b"first", b"n" * size):
            for name in "ab":
                publisher.table.publish(name, data, 1, keep)
        publisher.table.flush()
        for topic in publisher.table.topics.values():
            assert topic.size_bytes == 5 + size
            assert topic.last[1:] == (1, size, data[:PREVIEW_BYTES])
