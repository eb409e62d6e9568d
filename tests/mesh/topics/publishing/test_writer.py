"""Consecutive messages of any size reach every kind of subscriber once and in order, or are counted as missed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any
from uuid import UUID

import pytest

import covey.mesh.topics.subscribing.source as source
from covey.errors import MessageTooLarge
from covey.mesh.headers import MAX_FRAME_SIZE
from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.properties import join
from covey.mesh.topics.publishing.publisher import TopicPublisher
from covey.mesh.topics.subscribing.reader import TopicReader
from covey.mesh.topics.wire import nearby_name
from tests.marks import linux_only
from tests.waiting import until

SIZES = (4, 5, 300, 2048, 16_380, 16_384, 65_536, 300_000)


@asynccontextmanager
async def near_and_far(publisher: TopicPublisher) -> AsyncIterator[list[Inbox[Any]]]:
    """Yield a subscription that reads shared memory, and one that reads TCP."""
    async with asyncio.TaskGroup() as tasks, asyncio.timeout(120), AsyncExitStack() as stack:
        endpoint, heard = await publisher.bind("tcp://127.0.0.1:*"), []
        await publisher.bind(nearby_name(UUID(int=1)))
        for number in (1, 2):
            reader = TopicReader(tasks)
            stack.push_async_callback(reader.close)
            reader.peer_entered(Peer(UUID(int=number), "a", ""), endpoint)
            heard.append(await stack.enter_async_context(Inbox("t", reader.open, reader.remove)))
            await reader.wait_complete(heard[-1])
        publisher.publish("t", bytes(20_000))  # the memory is offered before the first large message
        for subscription in heard:
            await anext(subscription)
        await until(lambda: any(pipe.link.memory for pipe in publisher.table.subscribers))
        yield heard


def shared_mappings() -> set[str]:
    return {line for line in Path("/proc/self/maps").read_text().splitlines() if "memfd:covey" in line}


@linux_only("only Linux has shared memory between nodes")
async def test_both_ends_unmap_the_memory_of_a_broken_connection() -> None:
    others = shared_mappings()
    async with TopicPublisher(linger=0) as publisher, near_and_far(publisher):
        both_ends = shared_mappings() - others
        assert len(both_ends) == 2
        for pipe in [*publisher.table.subscribers]:
            publisher.pipe_refused(pipe, "the test breaks the connection")
        assert len(shared_mappings() & both_ends) == 1
        await until(lambda: not shared_mappings() & both_ends)


@linux_only("only Linux has shared memory between nodes")
async def test_a_frame_in_the_arena_can_be_read_after_its_publisher_has_closed() -> None:
    frame = bytes(600_000)
    async with TopicPublisher(linger=0) as publisher, near_and_far(publisher) as (near, _):
        publisher.publish("t", frame)  # This offers the arena.
        await anext(near)
        publisher.publish("t", frame)
        await publisher.close()
        assert (await anext(near)).data == frame


def numbered(random: Random) -> list[bytes]:
    sizes = [size for _ in range(25) for size in [random.choice(SIZES)] * random.choice([1, 1, 3, 4, 20, 70])]
    return [number.to_bytes(4).ljust(size, b"x") for number, size in enumerate(sizes)]


@pytest.mark.parametrize("has_flags", [False, True])
@pytest.mark.parametrize("is_legacy", [False, True])
@pytest.mark.parametrize("seed", range(2))
@linux_only("only Linux has shared memory between nodes")
async def test_all_messages_arrive(
    monkeypatch: pytest.MonkeyPatch, seed: int, *, is_legacy: bool, has_flags: bool
) -> None:
    if is_legacy:  # earlier releases do not state that they understand the flags
        monkeypatch.setattr(source, "FLAGS_PROPERTY", "X-Other")
    sent = numbered(Random(seed))
    async with TopicPublisher(sndhwm=10_000, linger=0) as publisher, near_and_far(publisher) as heard:
        for data in sent:
            flags, content = join(0, data, b"", keep=has_flags)
            publisher.table.publish("t", content, flags)
            if publisher.table.must_yield:
                await asyncio.sleep(0)
        for subscription in heard:
            found = [await anext(subscription) for _ in sent]
            assert all(message.data == data for message, data in zip(found, sent, strict=True))
            assert {(message.missed, message.keep) for message in found} == {(0, has_flags and not is_legacy)}
            assert all(earlier.published < later.published for earlier, later in pairwise(found))
        topic = publisher.table.topics["t"]
        assert (topic.messages, topic.size_bytes) == (1 + len(sent), 20_000 + sum(map(len, sent)))
        assert publisher.table.writer.copies == 2 * topic.messages


@pytest.mark.integration
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("seed", range(3))
@linux_only("only Linux has shared memory between nodes")
async def test_lost_messages_are_reported_in_stream_order(seed: int, *, is_cut: bool) -> None:
    random = Random(seed)
    sent = numbered(random)
    async with (
        TopicPublisher(sndhwm=30, sndhwm_bytes=1 << 20, linger=0) as publisher,
        near_and_far(publisher) as heard,
    ):
        for data in sent:
            publisher.table.publish("t", data)
            if random.random() < 0.005:
                await asyncio.sleep(0)
                if is_cut:
                    publisher.refuse_peers(lambda peer: True, "a test")
        # Whether the random messages overflow a queue depends on timing. This burst exceeds every buffer.
        for _ in range(100):
            sent.append(len(sent).to_bytes(4).ljust(300_000, b"x"))
            publisher.table.publish("t", sent[-1])
        await asyncio.sleep(0)
        await until(lambda: sum(not pipe.full for pipe in publisher.table.topics["t"].pipes) == len(heard))
        publisher.publish("t", len(sent).to_bytes(4))
        for subscription in heard:
            numbers: list[int] = []
            while numbers[-1:] != [len(sent)]:
                numbers.append(int.from_bytes((await anext(subscription)).data[:4]))
            assert numbers == sorted({*numbers})
            assert len(numbers) + subscription.missed == len(sent) + 1
        assert (
            is_cut or publisher.statistics().dropped == sum(subscription.missed for subscription in heard) > 0
        )


@pytest.mark.parametrize("size", [3000, 16_000, 65_536, 1 << 20])
async def test_the_event_loop_must_run_after_two_mebibytes(size: int) -> None:
    async with TopicPublisher(linger=0) as publisher:
        data, count = bytes(size), 0
        while not publisher.table.must_yield:
            publisher.table.publish("t", data)
            count += 1
        assert count * size <= (2 << 20) + 2 * size  # the first and the last one are sent singly


async def test_a_message_that_is_too_large_is_refused_between_others() -> None:
    async with TopicPublisher(linger=0) as publisher:
        for data in (b"1", b"22"):
            publisher.table.publish("t", data)
        with pytest.raises(MessageTooLarge):
            publisher.table.publish("t", bytes(MAX_FRAME_SIZE + 1))
        publisher.table.publish("t", b"3")
        assert publisher.table.published == 3
