"""Bundles deliver exactly what single frames do."""

import asyncio
from contextlib import AsyncExitStack
from itertools import count
from random import Random
from uuid import UUID

import pytest

import covey.mesh.topics.subscribing.source as source
from covey.mesh.peer import Peer
from covey.mesh.topics.bundle import MAX_BUNDLE_BYTES, Columns, encode_bundle, read_bundle
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.properties import WAITED, encode_properties, join
from covey.mesh.topics.publishing import table
from covey.mesh.topics.publishing.publisher import TopicPublisher
from covey.mesh.topics.subscribing.live import LiveReader
from covey.mesh.topics.subscribing.reader import TopicReader
from covey.mesh.topics.wire import published_in

VALID = Columns([b"a", b"b"], [0, 1, 0], [1, 2, 3], b"\0\1\3", [b"", b"x", b"\1"])


def test_a_bundle_is_read_back_and_counted():
    frame = encode_bundle(VALID)
    assert (read_bundle(frame), published_in(frame)[1]) == (VALID, 3)


@pytest.mark.parametrize(
    "change",
    [
        {"topics": []},
        {"topics": [b"a", bytes(1 << 16)]},
        {"topics": [b"a", b"b", b"c", b"d"]},
        {"indices": []},
        {"indices": [0, 2, 0]},
        {"indices": [0, -1, 0]},
        {"times": [1, 2, 1 << 63]},
        {"encodings": b""},
        {"contents": [b""]},
        {"contents": [b"", b"", bytes(MAX_BUNDLE_BYTES)]},
        {"topics": [b"a"], "indices": [], "times": [], "encodings": b"", "contents": []},
    ],
)
def test_an_invalid_bundle_is_refused(change):
    with pytest.raises(ValueError, match="bundle"):
        read_bundle(encode_bundle(VALID._replace(**change)))


def generated(random):
    """Return runs of messages as (topic, data, encoding, keep, properties, waits)."""
    messages = []
    for _ in range(40):
        topics = random.sample(["a/1", "a/2", "b/1", "b/2", "c"], random.choice([1, 1, 2, 5]))
        sizes, keep = random.choice([[8], [8, 9, 300], [8, 2047, 2048, 20_000]]), random.choice([0, 0, 1, 2])
        properties, waits = random.choice([{}, {}, {}, {"unit": "m"}]), random.random() < 0.1
        for _ in range(random.choice([1, 2, 10, 60])):
            data = len(messages).to_bytes(8).ljust(random.choice(sizes))
            messages.append(
                (random.choice(topics), data, random.choice([0, 0, 0, 1]), keep, properties, waits)
            )
    return [*messages, *((topic, b"end", 0, 0, {}, False) for topic in ("a/1", "b/1"))]


@pytest.mark.parametrize("path", ["bundles", "older subscriber", "replay", "broken connections"])
@pytest.mark.parametrize("seed", range(3))
async def test_every_subscription_gets_its_messages_once_and_in_order(path, seed, monkeypatch):
    random, bundles, read = Random(seed), [], LiveReader._read_bundle
    sent = generated(random)
    monkeypatch.setattr(table, "_TURN", 10**10)  # A busy machine must not end each turn after one message.
    monkeypatch.setattr(LiveReader, "_read_bundle", lambda *args: bundles.append(1) or read(*args))
    if path == "older subscriber":
        monkeypatch.setattr(source, "BUNDLES_PROPERTY", "X-Other")
    async with (
        TopicPublisher(sndhwm=10_000, linger=0) as publisher,
        asyncio.TaskGroup() as tasks,
        asyncio.timeout(120),
        AsyncExitStack() as stack,
    ):
        endpoint, heard = await publisher.bind("tcp://127.0.0.1:*"), []
        for patterns in ([""], ["a/"], ["*/1", "b/"]):
            reader = TopicReader(tasks)
            stack.push_async_callback(reader.close)
            reader.peer_entered(Peer(UUID(int=1), "a", ""), endpoint)
            for pattern in patterns:
                heard.append(await stack.enter_async_context(Inbox(pattern, reader.open, reader.remove)))
                if path != "replay":
                    await reader.wait_complete(heard[-1])
        publisher.table.recent.expand()
        for topic, data, encoding, keep, properties, waits in sent:
            flags, content = join(encoding, data, encode_properties(properties))
            publisher.table.publish(topic, content, flags | WAITED * waits, keep)
            if path != "replay" and random.random() < 0.01:
                await asyncio.sleep(0)
                if path == "broken connections":
                    publisher.refuse_peers(lambda peer: True, "a test")
        for subscription in heard:
            expected = [
                (topic, data, encoding, bool(keep), properties, 0)
                for topic, data, encoding, keep, properties, _ in sent
                if subscription.matcher.matches(topic.encode())
            ]
            found = [await anext(subscription) for _ in expected]
            assert [(m.topic, m.data, m.encoding, m.keep, m.properties, m.missed) for m in found] == expected
        assert publisher.table.published == len(sent)
    if path in ("bundles", "older subscriber"):
        assert bool(bundles) == (path == "bundles")


@pytest.fixture
def steady_clock(monkeypatch):
    """Give each turn a thousand messages, however busy the machine is."""
    monkeypatch.setattr(table, "perf_counter_ns", count(1000, 1000).__next__)


async def publish_all(publisher, messages):
    counts = []
    for topic, data in messages:
        counts.append(publisher.table.publish(topic, data))
        if publisher.table.must_yield:
            await asyncio.sleep(0)
    publisher.table.flush()
    return counts


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(lambda n: ("a" if n else "b", bytes(8)), id="after another topic"),
        pytest.param(lambda n: ("a" if n % 300 else "b", bytes(8)), id="another topic in between"),
        pytest.param(lambda n: ("a", bytes(n // 300 % 2)), id="sizes that rarely change"),
    ],
)
async def test_a_long_burst_that_fits_in_blocks_can_be_replayed(message, steady_clock):
    async with TopicPublisher(linger=0) as publisher:
        await publish_all(publisher, map(message, range(30_000)))
        assert sum(published_in(entry[2])[1] for entry in publisher.table.recent.frames) == 30_000


async def test_bundles_with_long_topic_names_keep_to_the_size_of_the_replay_buffer(steady_clock):
    async with TopicPublisher(linger=0) as publisher:
        names = ["a" * 2000, "b" * 2000]
        await publish_all(publisher, ((names[n % 2], b"") for n in range(5000)))
        assert 0 < sum(len(entry[2]) for entry in publisher.table.recent.frames) <= 2 << 20


async def test_one_large_step_with_wait_counts_as_filling_the_replay_buffer():
    async with TopicPublisher(linger=0) as publisher:
        assert [publisher.table.recent.is_filling(20_000, count) for count in (10, 20_000)] == [False, True]


async def test_a_long_burst_stops_counting_a_subscriber_whose_queue_is_full(steady_clock):
    async with TopicPublisher(linger=0) as publisher, asyncio.TaskGroup() as tasks, asyncio.timeout(60):
        reader = TopicReader(tasks)
        reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
        async with Inbox("", reader.open, reader.remove) as subscription:
            await reader.wait_complete(subscription)
            (pipe,) = publisher.table.subscribers

            def messages():
                for number in range(5000):
                    pipe.full = number > 1500
                    yield "a", b""

            counts = await publish_all(publisher, messages())
        await reader.close()
    assert (counts[0], counts[-1]) == (1, 0)


async def test_own_subscriptions_see_only_their_topics_and_do_not_end_batching(steady_clock):
    async with TopicPublisher(linger=0) as publisher:
        offered = []
        publisher.table.local_sink = lambda topic, *_: offered.append(topic) or topic == "own"
        await publish_all(publisher, [("own", b""), ("other", b"")] * 100)
        assert (offered.count("own"), offered.count("other")) == (100, 1)
        assert len(publisher.table.recent._entries) == 2


async def test_a_burst_continues_although_its_batch_was_written_before_the_turn_ended(steady_clock):
    async with TopicPublisher(linger=0) as publisher:
        while not publisher.table.must_yield:
            publisher.table.publish("t", b"")
        publisher.table.flush()
        await asyncio.sleep(0)
        frames = len(publisher.table.recent.frames)
        publisher.table.publish("t", b"")
        assert len(publisher.table.recent.frames) == frames
