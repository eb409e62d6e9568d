"""Consecutive messages of any size reach every kind of subscriber once and in order, or are counted as missed."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import create_autospec
from uuid import UUID

import pytest

from covey.mesh.headers import nearby_name
from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.log import cursor
from covey.mesh.topics.log.multiplexer import Multiplexer
from covey.mesh.topics.properties import WAITED, encode_properties, join
from covey.mesh.topics.subscribing.snapshot import Collection
from covey.transports.stream import StreamLink
from tests.marks import linux_only
from tests.mesh.topics.ends import Publisher, new_reader
from tests.waiting import until

SIZES = (4, 5, 300, 2048, 16_380, 16_384, 65_536, 300_000)


@asynccontextmanager
async def near_and_far(publisher: Publisher) -> AsyncIterator[list[Inbox[Any]]]:
    """Yield a subscription that reads shared memory, and one that reads TCP."""
    async with asyncio.TaskGroup() as tasks, asyncio.timeout(120), AsyncExitStack() as stack:
        endpoint, heard = await publisher.bind("tcp://127.0.0.1:*"), []
        await publisher.bind(nearby_name(UUID(int=1)))
        for number in (1, 2):
            reader = new_reader(tasks)
            stack.push_async_callback(reader.close)
            reader.peer_entered(Peer(UUID(int=number), "a", ""), endpoint)
            heard.append(await stack.enter_async_context(Inbox("t", reader.open, reader.remove)))
            await reader.wait_complete(heard[-1])
        publisher.publish("t", bytes(20_000))  # the memory is offered before the first large message
        for subscription in heard:
            await anext(subscription)
        await until(lambda: any(pipe.link.memory for pipe in publisher.subscribers))
        yield heard


def shared_mappings() -> set[str]:
    return {line for line in Path("/proc/self/maps").read_text().splitlines() if "memfd:covey" in line}


@linux_only("only Linux has shared memory between nodes")
async def test_both_ends_unmap_the_memory_of_a_broken_connection() -> None:
    others = shared_mappings()
    async with Publisher() as publisher, near_and_far(publisher):
        both_ends = shared_mappings() - others
        assert len(both_ends) == 2
        for pipe in [*publisher.subscribers]:
            publisher.socket.pipe_refused(pipe, "the test breaks the connection")
        assert len(shared_mappings() & both_ends) == 1
        await until(lambda: not shared_mappings() & both_ends)


@linux_only("only Linux has shared memory between nodes")
async def test_a_frame_in_the_arena_can_be_read_after_its_publisher_has_closed() -> None:
    frame = bytes(600_000)
    async with Publisher() as publisher, near_and_far(publisher) as (near, _):
        publisher.publish("t", frame)  # This offers the arena.
        await anext(near)
        publisher.publish("t", frame)
        await publisher.socket.close(60_000)
        assert (await anext(near)).data == frame


@pytest.mark.parametrize(("size", "writes"), [(None, 1), (4, 1), (5000, 2)])
async def test_a_short_answer_to_a_read_takes_one_write(monkeypatch, size, writes):
    monkeypatch.setattr(Multiplexer, "poll_if_needed", lambda _: None)  # A timer calls it.
    async with Publisher() as publisher, asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        reader = new_reader(tasks)
        stack.push_async_callback(reader.close)
        values = [] if size is None else [bytes(size)]
        for data in values:
            flags, content = join(0, data, b"", keep=True)
            publisher.publish("t", content, flags, keep=1)
        reader.peer_entered(Peer(UUID(int=2), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))

        async def read():
            async with Collection("t", reader.open, reader.remove, 0) as snapshot:
                await reader.wait_complete(snapshot)
            return [message.data for message in snapshot.result()], snapshot.missed

        assert await read() == (values, 0)
        write = create_autospec(StreamLink._write, side_effect=StreamLink._write)
        monkeypatch.setattr(StreamLink, "_write", write)
        assert await read() == (values, 0)
        (pipe,) = publisher.subscribers
        assert [call.args[0] for call in write.call_args_list].count(pipe.link) == writes


def numbered(random: Random) -> list[bytes]:
    sizes = [size for _ in range(25) for size in [random.choice(SIZES)] * random.choice([1, 1, 3, 4, 20, 70])]
    return [number.to_bytes(4).ljust(size, b"x") for number, size in enumerate(sizes)]


@pytest.mark.parametrize("has_flags", [False, True])
@pytest.mark.parametrize("seed", range(2))
@linux_only("only Linux has shared memory between nodes")
async def test_all_messages_arrive(seed: int, *, has_flags: bool) -> None:
    sent = numbered(Random(seed))
    async with Publisher() as publisher, near_and_far(publisher) as heard:
        for data in sent:
            flags, content = join(0, data, b"", keep=has_flags)
            publisher.batcher.publish("t", content, flags)
            if publisher.batcher.must_yield:
                await asyncio.sleep(0)
        for subscription in heard:
            found = [await anext(subscription) for _ in sent]
            assert all(message.data == data for message, data in zip(found, sent, strict=True))
            assert {(message.missed, message.keep) for message in found} == {(0, has_flags)}
            assert all(earlier.published < later.published for earlier, later in pairwise(found))
        topic = publisher.batcher.topics["t"]
        assert (topic.messages, topic.size_bytes) == (1 + len(sent), 20_000 + sum(map(len, sent)))
        assert publisher.batcher.copies == 2 * topic.messages


@pytest.mark.integration
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("seed", range(3))
@linux_only("only Linux has shared memory between nodes")
async def test_lost_messages_are_reported_in_stream_order(
    monkeypatch: pytest.MonkeyPatch, seed: int, *, is_cut: bool
) -> None:
    monkeypatch.setattr(cursor, "MAX_QUEUED_BYTES", 1 << 20)
    random = Random(seed)
    sent = numbered(random)
    async with (
        Publisher() as publisher,
        near_and_far(publisher) as heard,
    ):
        for data in sent:
            publisher.batcher.publish("t", data)
            if random.random() < 0.005:
                await asyncio.sleep(0)
                if is_cut:
                    publisher.cut()
        # Whether the random messages overflow a queue depends on timing. This burst exceeds every buffer.
        for _ in range(100):
            sent.append(len(sent).to_bytes(4).ljust(300_000, b"x"))
            publisher.batcher.publish("t", sent[-1])
        publisher.publish("t", len(sent).to_bytes(4))
        for subscription in heard:
            numbers: list[int] = []
            while numbers[-1:] != [len(sent)]:
                numbers.append(int.from_bytes((await anext(subscription)).data[:4]))
            assert numbers == sorted({*numbers})
            assert len(numbers) + subscription.missed == len(sent) + 1
        assert is_cut or publisher.dropped == sum(subscription.missed for subscription in heard) > 0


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


@pytest.mark.parametrize("path", ["live", "replay", "broken connections"])
@pytest.mark.parametrize("seed", range(3))
async def test_every_subscription_gets_its_messages_once_and_in_order(path, seed):
    random = Random(seed)
    sent = generated(random)
    async with (
        Publisher() as publisher,
        asyncio.TaskGroup() as tasks,
        asyncio.timeout(120),
        AsyncExitStack() as stack,
    ):
        endpoint, heard = await publisher.bind("tcp://127.0.0.1:*"), []
        for patterns in ([""], ["a/"], ["*/1", "b/"]):
            reader = new_reader(tasks)
            stack.push_async_callback(reader.close)
            reader.peer_entered(Peer(UUID(int=1), "a", ""), endpoint)
            for pattern in patterns:
                heard.append(await stack.enter_async_context(Inbox(pattern, reader.open, reader.remove)))
                if path != "replay":
                    await reader.wait_complete(heard[-1])
        publisher.batcher.expect_subscriber()
        for topic, data, encoding, keep, properties, waits in sent:
            flags, content = join(encoding, data, encode_properties(properties))
            publisher.batcher.publish(topic, content, flags | WAITED * waits, keep)
            if path != "replay" and random.random() < 0.01:
                await asyncio.sleep(0)
                if path == "broken connections":
                    publisher.cut()
        for subscription in heard:
            expected = [
                (topic, data, encoding, bool(keep), properties, 0)
                for topic, data, encoding, keep, properties, _ in sent
                if subscription.matcher.matches(topic.encode())
            ]
            found = [await anext(subscription) for _ in expected]
            assert [(m.topic, m.data, m.encoding, m.keep, m.properties, m.missed) for m in found] == expected
        assert publisher.batcher.published == len(sent)
