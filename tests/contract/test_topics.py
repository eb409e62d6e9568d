"""What docs/topics.md promises."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest

import covey
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
def path(topic_path):
    return topic_path


@dataclass
class Pose:
    x: float
    y: float


@pytest.fixture
def short_queues(monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.message_queue._HIGH_WATER_MARK", 50)
    monkeypatch.setattr("covey.mesh.topics.message_queue.MESSAGES_LIMIT", 200)


async def values(subscription, count):
    return [(await anext(subscription)).value for _ in range(count)]


async def test_messages_of_all_kinds_arrive_once_and_in_order(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    kinds = (lambda n: n, lambda n: "x" * (n % 50), lambda n: bytes(n), lambda n: {"n": n})
    sent = [(f"t/{n // 300 % 2}", kinds[n // 130 % 4](n)) for n in range(2000)] + [("t/0", bytes(3 << 20))]
    async with reader.subscribe("t/") as messages:
        await writer.wait_subscribed("t/0", timeout=60)
        for topic, value in sent:
            await writer.publish(topic, value)
        await writer.publish("other", "not subscribed")
        await writer.publish_many("t/0", [1, 2], properties={"unit": "m"})
        received = [await anext(messages) for _ in range(len(sent) + 2)]
    assert [(message.topic, message.value) for message in received] == [*sent, ("t/0", 1), ("t/0", 2)]
    assert (received[-1].properties, received[-1].sender.name, messages.missed) == (
        {"unit": "m"},
        "writer",
        0,
    )


async def test_a_generator_may_yield_the_same_buffer_again(mesh):
    def refilled():
        buffer = bytearray(1)
        for number in range(3):
            buffer[0] = number
            yield buffer

    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("t") as messages:
        await writer.wait_subscribed("t", timeout=60)
        for encoding in (None, "bytes"):
            await writer.publish_many("t", refilled(), encoding=encoding)
            assert await values(messages, 3) == [b"\0", b"\1", b"\2"]


async def test_kept_values_come_first_and_only_once(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    for number in range(3):
        await writer.publish("state", number, keep=2)
    assert [message.value for message in await reader.get("state", timeout=None)][-1] == 2
    async with reader.subscribe("state") as states:
        assert await values(states, 2) == [1, 2]
        await writer.publish("state", 3, keep=2)
        message = await anext(states)
        assert (message.value, message.kept) == (3, False)
    await writer.forget("state")
    assert await reader.get("state", timeout=None) == []


async def test_single_and_batch_reads_keep_the_order(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("n") as numbers, reader.subscribe("n") as witness:
        await writer.wait_subscribed("n", timeout=60)
        await writer.publish_many("n", range(5))
        await values(witness, 5)
        received = await values(numbers, 1)
        await writer.publish_many("n", range(5, 8))
        await values(witness, 3)
        while len(received) < 8:
            received += [message.value for message in await numbers.next_many()]
    assert received == [*range(8)]


async def test_idle_readers_of_one_subscription_share_a_burst(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("job") as jobs:
        readers = [mesh.api.spawn(values(jobs, 1)) for _ in range(4)]
        await writer.wait_subscribed("job", timeout=60)
        await writer.publish_many("job", range(4))
        assert sorted(await asyncio.gather(*readers)) == [[0], [1], [2], [3]]


async def test_a_read_that_times_out_loses_nothing(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("n") as numbers:
        await writer.wait_subscribed("n", timeout=60)
        with pytest.raises(TimeoutError):
            await mesh.api.next(numbers, 0.01)
        received = []
        for number in range(50):
            await writer.publish("n", number)
            try:
                received.append((await mesh.api.next(numbers, 0.00002 * number)).value)
            except TimeoutError:
                continue
        assert received + await values(numbers, 50 - len(received)) == [*range(50)]


async def test_values_of_another_type_are_counted_and_skipped(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("pose", type=Pose) as poses:
        await writer.wait_subscribed("pose", timeout=60)
        await writer.publish_many("pose", [Pose(1, 2), "nonsense", Pose(3, 4)])
        assert (await values(poses, 2), poses.rejected) == ([Pose(1, 2), Pose(3, 4)], 1)


async def test_every_message_of_a_flood_arrives_or_is_counted(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    count, received = 12_000, []
    async with reader.subscribe("n/") as numbers:
        await writer.wait_subscribed("n/0", timeout=60)
        for number in range(count):
            await writer.publish(f"n/{number % 2}", number)
        await writer.flush(timeout=60)
        while len(received) + numbers.missed < count:
            received += [message.value for message in await numbers.next_many()]
        assert (len(received) + numbers.missed, writer.statistics().publish_dropped) == (
            count,
            numbers.missed,
        )
    assert received == sorted(set(received))


async def test_broken_connections_neither_lose_nor_repeat_messages(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    await writer.publish("n/state", "kept", keep=True)
    async with reader.subscribe("n/") as numbers:
        assert await values(numbers, 1) == ["kept"]
        await writer.publish_many("n/count", range(100))
        mesh.break_connections()
        await writer.publish_many("n/count", range(100, 200))
        assert (await values(numbers, 200), numbers.missed) == ([*range(200)], 0)


async def test_last_words_come_after_an_exception_but_not_after_a_goodbye(mesh):
    reader = await mesh.node("reader")

    async def live(name, error):
        async with mesh.new_node(name) as node:
            await node.last_words("state", f"{name} failed")
            await node.wait_subscribed("state", timeout=60)
            await node.publish("state", f"{name} is up")
            assert await values(states, 1) == [f"{name} is up"]
            if error:
                raise error

    async with reader.subscribe("state") as states:
        await live("orderly", None)
        with pytest.raises(ZeroDivisionError):
            await live("faulty", ZeroDivisionError())
        assert await values(states, 1) == ["faulty failed"]


async def test_last_words_with_always_also_come_after_a_goodbye(mesh):
    reader = await mesh.node("reader")
    async with reader.subscribe("state") as states:
        async with mesh.new_node("writer") as node:
            await node.last_words("state/failed", True)
            await node.last_words("state", "offline", always=True)
            await node.wait_subscribed("state", timeout=60)
        assert await values(states, 1) == ["offline"]


async def test_an_exact_subscription_gets_only_its_topic(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    topics = ("motor/10", "motor/1/speed", "motor/1")
    for topic in topics:
        await writer.publish(topic, f"kept {topic}", keep=True)
    async with reader.subscribe("motor/1", exact=True) as orders:
        assert await values(orders, 1) == ["kept motor/1"]
        assert [await writer.publish(topic, topic) for topic in topics] == [0, 0, 1]
        assert await values(orders, 1) == ["motor/1"]
    assert [message.topic for message in await reader.get("motor/1", exact=True)] == ["motor/1"]


async def test_a_subscription_ends_when_its_node_leaves(mesh):
    async def read_all(subscription):
        return [message async for message in subscription]

    async with mesh.new_node("reader") as reader:
        reading = mesh.api.spawn(read_all(await reader.subscribe("t").__aenter__()))
    assert await reading == []


async def test_a_callback_gets_every_message_even_after_it_raised(mesh, caplog):
    reader, writer = await mesh.pair("reader", "writer")
    received = []

    def callback(message):
        received.append(message.value)
        if message.value == 3:
            raise ValueError("a bug in the callback")

    async with reader.subscribe("n").on_message(callback) as numbers:
        with pytest.raises(covey.StateError, match="already has a callback"):
            numbers.on_message(print)
        await writer.wait_subscribed("n", timeout=60)
        await writer.publish_many("n", range(100))
        await until(lambda: len(received) == 100)
    assert received == [*range(100)]
    assert caplog.text.count("ValueError: a bug in the callback") == 1


async def test_after_flush_a_latest_subscription_has_the_newest_message(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("cam/", latest=True) as frames:
        await writer.wait_subscribed("cam/a", timeout=60)
        for number in range(50):
            for topic in ("cam/a", "cam/b"):
                await writer.publish(topic, bytes([number]) * 50_000)
        await writer.flush(timeout=60)
        newest = [await anext(frames), await anext(frames)]
        assert sorted((message.topic, message.data[0]) for message in newest) == [
            ("cam/a", 49),
            ("cam/b", 49),
        ]
        assert (frames.skipped, frames.missed) == (98, 0)


async def test_a_publisher_that_leaves_delivers_what_it_sent_with_wait(mesh, short_queues):
    reader, count = await mesh.node("reader"), 2000

    async def send():
        async with mesh.new_node("writer") as writer:
            await writer.wait_subscribed("log", timeout=60)
            for number in range(count):
                await writer.publish("log", number.to_bytes(2) * 2000, wait=True)
        return writer.statistics().publish_dropped

    async with reader.subscribe("log") as log:
        sending = mesh.api.spawn(send())
        assert [int.from_bytes(value[:2]) for value in await values(log, count)] == [*range(count)]
        assert (await sending, log.missed, log.dropped) == (0, 0, 0)


async def test_what_a_leaving_publisher_does_not_deliver_is_counted(mesh):
    reader, count, received = await mesh.node("reader"), 500, 0
    async with reader.subscribe("log") as log:
        async with mesh.new_node("writer") as writer:
            await writer.wait_subscribed("log", timeout=60)
            await writer.publish_many("log", [bytes(30_000)] * count)
        while received + log.missed < count:
            with suppress(TimeoutError):
                await mesh.api.next(log, 0.1)
                received += 1
        assert received + log.missed == count


async def test_an_unread_subscription_does_not_stall_other_topics(mesh, short_queues):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("log") as log, reader.subscribe("alarm") as alarms:
        for topic in ("log", "alarm"):
            await writer.wait_subscribed(topic, timeout=60)
        await writer.publish("log", -1, wait=True)
        await writer.publish_many("log", range(1000))
        await writer.flush(timeout=60)
        await writer.publish("alarm", "fire", wait=True)
        assert await values(alarms, 1) == ["fire"]
        assert log.dropped > 0


async def test_a_program_that_publishes_and_leaves_at_once_is_heard(mesh):
    reader = await mesh.node("reader")
    async with reader.subscribe("temp") as readings:
        async with mesh.new_node("thermometer") as thermometer:
            await thermometer.publish("temp", 21.5)
            await thermometer.flush(timeout=60)
        assert await values(readings, 1) == [21.5]
