"""A reader that blocks the event loop lets its node answer between any two messages, at no cost to other readers."""

import asyncio
import socket
import time
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics import inbox, latest, subscription
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.latest import LatestSubscription
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.subscription import Subscription
from covey.util import time_slices
from tests.waiting import until

COUNT = 4
PING = 255
READS = {
    "anext": anext,
    "next with a timeout": partial(Subscription.next, timeout=600),
    "next_many": Subscription.next_many,
}


@pytest.fixture
def clock(monkeypatch):
    """The readers' monotonic clock, which only the test advances."""
    clock = SimpleNamespace(now=1000.0, time=time.time, perf_counter=time.perf_counter)
    clock.monotonic = lambda: clock.now
    for module in (inbox, latest):
        monkeypatch.setattr(module, "time", clock)
    for module in (subscription, time_slices):
        monkeypatch.setattr(module, "monotonic", clock.monotonic)
    monkeypatch.setattr(time_slices, "_MAX_PAUSE", 0.001)
    return clock


def messages(numbers):
    sender = Peer(UUID(int=1), "sender", "")
    return [TopicMessage(f"t/{number}", b"", sender, time.time_ns()) for number in numbers]


async def waiting(heard, reader):
    """Return the task of a coroutine once it waits for a message."""
    task = asyncio.create_task(reader)
    await until(lambda: bool(heard._readers))
    return task


async def iterations_of(awaitable):
    """Return the number of the loop's iterations that an awaitable takes."""
    loop = asyncio.get_running_loop()
    handles = []

    def count():
        handles.append(loop.call_soon(count))

    count()
    await awaitable
    handles[-1].cancel()
    return len(handles) - 1


@pytest.mark.parametrize("seconds", [1, 5])
@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize(
    ("read", "is_burst"),
    [(read, False) for read in READS] + [("anext", True), ("next with a timeout", True)],
)
@pytest.mark.parametrize("kind", [Inbox, partial(Inbox, max_age=600), LatestSubscription])
async def test_a_ping_is_answered_between_any_two_blocks(clock, kind, read, is_burst, at_once, seconds):
    loop = asyncio.get_running_loop()
    heard = kind("t/", bool, bool)
    peer, node = socket.socketpair()
    log = []

    def receive():
        data = node.recv(100)
        if PING in data:
            loop.call_soon(log.append, "answer")  # A node also writes in the iteration after the read.
        if numbers := [number for number in data if number != PING]:
            heard.put_many(messages(numbers), at_once=at_once)

    async def work():
        for number in range(1, COUNT + 1):
            await READS[read](Subscription(heard))
            log.append("block")
            peer.send(bytes([PING] if is_burst else [PING, number]))
            clock.now += seconds

    with peer, node:
        loop.add_reader(node, receive)
        try:
            task = await waiting(heard, work())
            peer.send(bytes(range(COUNT if is_burst else 1)))
            await task
        finally:
            loop.remove_reader(node)
    assert log[: 2 * COUNT - 1] == ["block", "answer"] * (COUNT - 1) + ["block"]


@pytest.mark.parametrize("count", [1, COUNT])
async def test_a_fast_reader_schedules_no_callback_however_long_it_has_waited(clock, monkeypatch, count):
    heard = Inbox("t/", bool, bool)
    received = []
    scheduled = []

    async def read():
        async for message in heard:
            received.append(message)  # noqa: PERF401 - the loop never ends

    def deliver():
        with monkeypatch.context() as patches:
            patches.setattr(
                asyncio.get_running_loop(), "call_soon", lambda *call, **_: scheduled.append(call)
            )
            for _ in range(3):
                clock.now += 60
                heard.put_many(messages(range(count)), at_once=True)

    task = await waiting(heard, read())
    asyncio.get_running_loop().call_soon(deliver)
    await asyncio.sleep(0)
    task.cancel()
    assert (len(received), scheduled) == (3 * count, [])


async def test_a_reader_that_has_awaited_something_does_not_sleep(clock):
    heard = Inbox("t/", bool, bool)
    heard.put_many(messages(range(COUNT)))
    for _ in range(COUNT):
        await asyncio.sleep(0)
        clock.now += 60
        assert await iterations_of(anext(heard)) <= time_slices._MAX_ITERATIONS + 1
        assert not time_slices.pause_left()


async def test_a_reader_does_not_yield_many_times_to_a_task_that_blocks(clock):
    heard = Inbox("t/", bool, bool)
    heard.put_many(messages([1]))

    async def block():
        while True:
            clock.now += 1
            await asyncio.sleep(0)

    task = asyncio.create_task(block())
    await asyncio.sleep(0)
    assert await iterations_of(anext(heard)) <= 2
    task.cancel()


async def poll(heard):
    """Return a message, or None after a timeout that lasts for about one iteration of the loop."""
    loop = asyncio.get_running_loop()
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            timer = loop.call_later(0, limit.reschedule, 0)
            try:
                return await anext(heard)
            finally:
                timer.cancel()
    return None


async def test_a_reader_that_polls_with_a_short_timeout_gets_what_has_arrived(clock):
    heard = Inbox("t/", bool, bool)
    for number in range(COUNT):
        sent = messages([number])
        heard.put_many(sent)
        await asyncio.sleep(0)
        clock.now += 1
        assert [await poll(heard), await poll(heard)] == [*sent, None]


async def test_a_timeout_during_the_yields_does_not_repeat(clock):
    heard = Inbox("t/", bool, bool)
    first, second = messages(range(2))
    task = await waiting(heard, anext(heard))
    heard.put_many([first, second])
    assert await task == first
    clock.now += 1
    assert (await poll(heard) or await poll(heard)) == second
