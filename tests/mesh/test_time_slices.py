"""Whatever a program works through without waiting, the event loop gets a pause after the program has blocked it."""

import asyncio
import time
from itertools import pairwise

import pytest

import covey
from covey.mesh.services.fan_out import AbsentProvider, Answers
from covey.util import time_slices
from tests.waiting import until

pytestmark = pytest.mark.integration

COUNT = 6
PAUSE = 0.03


class Work:
    """Blocks the event loop for longer than a time slice, and records when."""

    def __init__(self):
        self.spans = []

    def __call__(self, _=None):
        began = time.monotonic()
        while time.monotonic() < began + 0.015:
            pass
        self.spans.append((began, time.monotonic()))

    async def through(self, items, kind=object):
        count = 0
        async for item in items:
            if isinstance(item, kind):
                self()
                count += 1
                if count == COUNT:
                    return

    def count_pauses(self):
        return sum(began - ended > 0.8 * PAUSE for (_, ended), (began, _) in pairwise(self.spans))


async def subscription(node, other, work, **options):
    async with node.subscribe("t/", own=True, **options) as messages:
        for number in range(COUNT):
            await node.publish(f"t/{number}", number)
        await work.through(messages)


async def fresh_messages(node, other, work):
    await subscription(node, other, work, max_age=600)


async def latest_messages(node, other, work):
    await subscription(node, other, work, latest=True)


async def three_readers(node, other, work):
    await asyncio.gather(*(subscription(node, other, work) for _ in range(3)))


async def callback(node, other, work):
    async with node.subscribe("t", own=True).on_message(work):
        await node.publish_many("t", range(COUNT))
        await until(lambda: len(work.spans) == COUNT)


async def events(node, other, work):
    async with node.events() as stream:
        for _ in range(COUNT):
            await other.whisper(node.uuid, b"")
        await work.through(stream, covey.Whisper)


async def stream_reader(node, other, work):
    async with other.serve("count", lambda _: iter(range(COUNT))), node.stream("count") as items:
        first = await anext(items)
        await until(lambda: len(items._inbox.items) == COUNT - 1)
        work(first)
        await work.through(items)


async def job_results(node, other, work):
    async def echo(call):
        return call.value

    async with other.serve("echo", echo, limit=20), node.map("echo", range(COUNT + 1)) as results:
        await anext(results)
        await until(lambda: len(results._results) == COUNT)
        await work.through(results)


async def answers(node, other, work):
    async def choose():
        return [AbsentProvider("provider")] * (COUNT + 1)

    async with Answers(None, choose, None, str) as results:
        await anext(results)
        await until(lambda: len(results._done) == COUNT)
        await work.through(results)


async def plain_handler(node, other, work):
    async with node.serve("work", work):
        await asyncio.gather(*(other.call("work", timeout=60) for _ in range(COUNT)))


async def plain_generator(node, other, work):
    async with node.serve("work", lambda _: map(work, range(COUNT))), other.stream("work") as items:
        assert len([item async for item in items]) == COUNT


def sender(name, send):
    async def run(node, other, work):
        for _ in range(COUNT):
            work()
            await send(node, other)

    return pytest.param(run, id=name)


@pytest.mark.parametrize(
    "program",
    [
        subscription,
        fresh_messages,
        latest_messages,
        three_readers,
        callback,
        events,
        stream_reader,
        job_results,
        answers,
        plain_generator,
        sender("publish", lambda node, _: node.publish("t", 1)),
        sender("publish_many", lambda node, _: node.publish_many("t", [1, 2])),
        sender("whisper", lambda node, other: node.whisper(other.uuid, b"")),
        sender("shout", lambda node, _: node.shout("group", b"")),
        plain_handler,
    ],
)
async def test_the_loop_gets_a_pause_after_a_long_block(enter, monkeypatch, program):
    monkeypatch.setattr(time_slices, "_LONG_BLOCK", 0.001)
    monkeypatch.setattr(time_slices, "_PAUSE_SHARE", 100)
    monkeypatch.setattr(time_slices, "_MAX_PAUSE", PAUSE)
    node, other = await enter("node"), await enter("other")
    for one in (node, other):
        await one.wait_for_peers(1, timeout=60)
    work = Work()
    await program(node, other, work)
    assert work.count_pauses() >= 2


@pytest.mark.parametrize(
    "send",
    [
        pytest.param(lambda node: node.publish("t", 1), id="publish"),
        pytest.param(lambda node: node.publish("t", 1, wait=True), id="publish with wait"),
        pytest.param(lambda node: node.publish_many("t", [1, 2]), id="publish_many"),
        pytest.param(lambda node: node.whisper("other", b""), id="whisper"),
        pytest.param(lambda node: node.shout("group", b""), id="shout"),
    ],
)
async def test_the_first_message_after_a_block_lets_the_loop_run(enter, monkeypatch, send):
    monkeypatch.setattr(time_slices, "_SHORTEST_TICK", 0.001)
    monkeypatch.setattr(time_slices, "_LONGEST_TICK", 0.001)
    monkeypatch.setattr(time_slices, "_OVERDUE", 0.005)
    await enter("other")
    node = await enter("node")
    await node.wait_for_peers(1, timeout=60)
    await send(node)
    for _ in range(3):
        await asyncio.sleep(0.02)
        has_run = asyncio.Event()
        asyncio.get_running_loop().call_soon(has_run.set)
        Work()()
        await send(node)
        assert has_run.is_set()


@pytest.mark.parametrize("send", ["whisper", "shout"])
async def test_a_pause_does_not_reorder_tasks_that_each_send_a_message(enter, send):
    node, other = await enter("node"), await enter("other")
    await other.join("other")  # The group has the peer's name, so both calls take the same arguments.
    await until(lambda: any("other" in peer.groups for peer in node.peers()))
    work = Work()

    async def work_and_send(number):
        work()
        await getattr(node, send)("other", bytes([number]))

    async with other.events() as stream, asyncio.TaskGroup() as tasks:
        for number in range(COUNT):
            tasks.create_task(work_and_send(number))
            if number % 2:
                await asyncio.sleep(0)
        messages = (event async for event in stream if isinstance(event, covey.Whisper | covey.Shout))
        assert [(await anext(messages)).data[0] for _ in range(COUNT)] == [*range(COUNT)]
