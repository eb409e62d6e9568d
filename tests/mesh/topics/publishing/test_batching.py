"""Batches, and the memory use and counters of a node's topics."""

import asyncio
import random
import tracemalloc
from itertools import count

import pytest

from covey.errors import MessageTooLarge
from covey.mesh.headers import MAX_FRAME_SIZE
from covey.mesh.topics.log import log
from covey.mesh.topics.log.batch import MAX_BATCH_BYTES
from covey.mesh.topics.log.cursor import CursorOwner
from covey.mesh.topics.log.topic import Topic
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.publishing import batching
from covey.mesh.topics.wire import LARGE, PREVIEW_BYTES
from tests.mesh.topics.ends import Publisher


async def test_old_topics_are_evicted_unless_they_keep_a_value_and_their_messages_still_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(log, "_MAX_TOPICS", 10)
    async with Publisher() as publisher:
        for number in range(100):
            publisher.batcher.publish(f"t/{number:02}", b"", keep=number % 20 == 0)
            publisher.batcher.publish(f"t/{number:02}", b"")
            assert publisher.batcher.published == 2 * (number + 1)
        kept = ["t/00", "t/20", "t/40", "t/60", "t/80"]
        assert [topic for topic, *_ in publisher.batcher.kept(TopicPattern("t/"))] == kept
        left = [*kept, "t/95", "t/96", "t/97", "t/98", "t/99"]
        assert [topic.name for topic in publisher.log.index.with_prefix(b"t/")] == left
        publisher.forget("t/00")
        for number in range(5):
            publisher.batcher.publish(f"new/{number}", b"")
        publisher.batcher.publish("new/5", b"")
        assert "t/00" not in publisher.batcher.topics
        assert publisher.batcher.published == 206


async def test_kept_topics_beyond_the_limit_replace_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "_MAX_TOPICS", 10)
    async with Publisher() as publisher:
        for number in range(50):
            publisher.publish(f"t/{number}", b"", keep=1)
        assert len(publisher.batcher.topics) == 50


@pytest.mark.parametrize("data", [[b"one", b"two", b"six"], [b"one", b"three", b""], [b"one"]])
async def test_messages_published_in_one_step_count_like_others(data: list[bytes]) -> None:
    async with Publisher() as publisher:
        for _ in range(3):
            assert publisher.batcher.publish_many("t", data) == 0
        assert publisher.batcher.published == 3 * len(data)
        topic = publisher.batcher.topics["t"]
        assert (topic.size_bytes, topic.last[3]) == (3 * sum(map(len, data)), data[-1])


async def test_topics_stay_sorted_while_they_come_and_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "_MAX_TOPICS", 300)
    choose = random.Random(7)
    async with Publisher() as publisher:
        topics = publisher.batcher
        for _ in range(300):
            for _ in range(choose.choice([0, 1, 5, 150])):
                topics.publish(f"{choose.randrange(10)}/{choose.randrange(100)}", b"")
            prefix = f"{choose.randrange(10)}/"
            expected = sorted(name for name in topics.topics if name.startswith(prefix))
            assert [topic.name for topic in publisher.log.index.with_prefix(prefix.encode())] == expected


async def test_long_topic_names_take_bounded_memory() -> None:
    async with Publisher() as publisher:
        publisher.batcher.expect_subscriber()
        publisher.publish("kept", b"", keep=1)
        tracemalloc.start()
        try:
            for number in range(600):
                publisher.publish(str(number).ljust(65_000), b"")
                publisher.log.flush()
                if number % 50 == 0:
                    assert [topic.name for topic in publisher.log.index.with_prefix(b"k")] == ["kept"]
            size, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert size < 54 << 20


@pytest.mark.parametrize(("size", "keep"), [(5, 0), (5, 1), (LARGE, 0)])
async def test_a_batch_updates_the_size_and_newest_message_of_each_topic(size: int, keep: int) -> None:
    async with Publisher() as publisher:
        for data in (b"first", b"n" * size):
            for name in "ab":
                publisher.batcher.publish(name, data, 1, keep)
        publisher.log.flush()
        for topic in publisher.batcher.topics.values():
            assert topic.size_bytes == 5 + size
            assert topic.last[1:] == (1, size, data[:PREVIEW_BYTES])


@pytest.mark.parametrize("size", [3000, 16_000, 65_536, 1 << 20])
async def test_the_event_loop_must_run_after_two_mebibytes(size: int) -> None:
    async with Publisher() as publisher:
        data, count = bytes(size), 0
        while not publisher.batcher.must_yield:
            publisher.batcher.publish("t", data)
            count += 1
        # The first message is sent alone, and the others are counted when their batch is full.
        assert count * size <= (2 << 20) + MAX_BATCH_BYTES + 2 * size


async def test_a_message_that_is_too_large_is_refused_between_others() -> None:
    async with Publisher() as publisher:
        for data in (b"1", b"22"):
            publisher.batcher.publish("t", data)
        with pytest.raises(MessageTooLarge):
            publisher.batcher.publish("t", bytes(MAX_FRAME_SIZE + 1))
        publisher.batcher.publish("t", b"3")
        assert publisher.batcher.published == 3


@pytest.fixture
def steady_clock(monkeypatch):
    """Give each period a thousand messages, however busy the machine is."""
    monkeypatch.setattr(batching, "boot_counter", lambda: count(1000, 1000).__next__)


async def publish_all(publisher, messages):
    counts = []
    for topic, data in messages:
        counts.append(publisher.batcher.publish(topic, data))
        if publisher.batcher.must_yield:
            await asyncio.sleep(0)
    publisher.log.flush()
    return counts


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(lambda n: ("a" if n else "b", bytes(8)), id="after another topic"),
        pytest.param(lambda n: ("a" if n % 300 else "b", bytes(8)), id="another topic in between"),
        pytest.param(lambda n: ("a", bytes(n // 300 % 2)), id="sizes that rarely change"),
    ],
)
async def test_a_long_burst_that_fits_can_be_replayed(message, steady_clock):
    async with Publisher() as publisher:
        await publish_all(publisher, map(message, range(30_000)))
        assert len(recent_rows(publisher)) == 30_000


def recent_rows(publisher):
    return [
        row for entry in publisher.log.past(CursorOwner(), TopicPattern("")).batches for row in entry.rows()
    ]


async def test_long_topic_names_keep_to_the_size_of_the_recent_entries(steady_clock):
    async with Publisher() as publisher:
        await publish_all(publisher, ((str(n).ljust(2000), b"") for n in range(5000)))
        assert 0 < sum(len(row.name) for row in recent_rows(publisher)) <= 2 << 20


async def test_own_subscriptions_see_only_their_topics_and_do_not_end_batching(steady_clock):
    async with Publisher() as publisher:
        offered = []
        publisher.batcher.local_sink = lambda topic, *_: offered.append(topic) or topic == "own"
        await publish_all(publisher, [("own", b""), ("other", b"")] * 100)
        assert (offered.count("own"), offered.count("other")) == (100, 1)
        assert len(publisher.log.recent._flushes) == 2


async def test_a_burst_continues_although_its_batch_was_written_before_the_period_ended(steady_clock):
    async with Publisher() as publisher:
        while not publisher.batcher.must_yield:
            publisher.batcher.publish("t", b"")
        publisher.log.flush()
        await asyncio.sleep(0)
        entries = len(publisher.log.recent._flushes)
        publisher.batcher.publish("t", b"")
        assert len(publisher.log.recent._flushes) == entries


@pytest.mark.parametrize(
    ("size", "options", "is_batched"),
    [
        (LARGE, [{}], True),
        (48 << 10, [{}], True),
        (49 << 10, [{}], False),
        (LARGE, [{"latest": True}], False),
        (LARGE, [{"max_age": 10**9}], False),
        (LARGE, [{}, {}], False),
        (LARGE - 1, [{}, {"latest": True}], True),
    ],
)
@pytest.mark.parametrize("at_once", [False, True])
def test_medium_messages_share_a_batch_unless_a_subscription_needs_them_apart(
    size, options, is_batched, at_once
):
    published, owner = log.Log(count(1).__next__, Topic), CursorOwner()
    for number, one in enumerate(options):
        published.follow(published.add_cursor(owner, number, **one), TopicPattern(""))
    topic, burst = published.topic("t"), [bytes(size)] * 3
    if at_once:
        published.publish_many(topic, 0, burst)
    else:
        for data in burst:
            published.publish(topic, 0, data)
    published.flush()
    assert [batch.count for batch in owner.cursors[0].unsent] == ([3] if is_batched else [1, 1, 1])
