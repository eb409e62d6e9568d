"""Topics over time: silent nodes, idle readers, cut cables, dead publishers and wrong clocks."""

import asyncio
import time
from itertools import count, pairwise

import pytest

from covey.mesh.topics.publishing.batching import MAX_EXPANDED_BYTES
from covey.mesh.topics.subscription import inbox_of
from covey.mqtt.exchange.outbox import Outbox
from tests.mesh.conftest import secret
from tests.simulation import simulated
from tests.waiting import until

__all__ = ["secret"]

pytestmark = pytest.mark.integration


async def subscribe(process, pattern):
    """Return the list of messages that a process receives from now on."""
    received = []
    await process.enter(process.call(process.node.subscribe, pattern).on_message(received.append))
    return received


def values(messages):
    return [message.value for message in messages]


@simulated
async def test_subscribers_do_not_connect_to_silent_nodes(world, secret):
    host = world.host("machine", world.link())
    a, b, c = [await host.start_node(name, secret=secret) for name in "abc"]
    for process in (a, b, c):
        await process.run(process.node.wait_for_peers(2, timeout=60))
    messages = await subscribe(a, "t")
    await asyncio.sleep(1.2)  # b has been running for a while, so it is not a newcomer
    assert [process.node._runtime.connections.is_open for process in (b, c)] == [False, False]
    for value in ("first", "second"):
        await b.run(b.node.publish("t", value))
    await until(lambda: values(messages) == ["first", "second"])
    assert not c.node._runtime.connections.is_open
    others = await subscribe(await host.start_node("d", secret=secret), "t")
    await b.run(b.node.wait_subscribed("t", 2, timeout=60))
    assert await b.run(b.node.publish("t", "third")) == 2
    await asyncio.sleep(10)
    assert values(messages) == ["first", "second", "third"]
    assert values(others)[-1] == "third"  # d is new, so it also gets what came shortly before
    assert not c.node._runtime.connections.is_open


@simulated
async def test_a_wait_for_newcomers_does_not_cancel_the_task_that_began_it_for_a_broker(world):
    process = await world.host("machine", world.link()).start_node()

    async def submit_and_go_on(node):
        outbox = Outbox(None, None)
        outbox.submit(node.publish("t", bytes(MAX_EXPANDED_BYTES), wait=True))
        finishing = asyncio.create_task(outbox.finish())
        await asyncio.sleep(10)
        return finishing.done()

    submitting = process.run(submit_and_go_on(process.node))
    await asyncio.wait([submitting])
    assert not submitting.cancelled()
    assert submitting.result()


@simulated
async def test_every_message_is_received_or_counted_as_missed_although_the_clocks_differ(world):
    lan = world.link()
    first, second = world.host("publisher", lan), world.host("subscriber", lan)
    first.clock_offset, second.clock_offset = 3600, -86400

    async def publish(node):
        await node.last_words("state", "dead")
        await node.publish("state", "running", keep=True)
        for number in count():
            await node.publish("number", number)
            await asyncio.sleep(0.002)

    def states():
        return [(message.value, message.kept) for message in received if message.topic == "state"]

    publisher = await first.start_node()
    publisher.run(publish(publisher.node))
    await asyncio.sleep(0.5)
    subscriber = await second.start_node()
    received = await subscribe(subscriber, "**")
    await asyncio.sleep(1)
    assert states() == [("running", True)]
    assert abs(subscriber.call(time.time) - received[-1].sent) < 0.1
    assert not any(message.missed for message in received)
    before = received[-1].value
    with world.cut(first, second):
        await asyncio.sleep(8)
    await until(lambda: received[-1].topic == "number" and received[-1].value > before + 5000, interval=0.1)
    assert states() == [("running", True), ("dead", False), ("running", True)]
    numbers = values(message for message in received if message.topic == "number")
    assert all(earlier < later for earlier, later in pairwise(numbers))
    assert numbers[0] + len(numbers) + sum(message.missed for message in received) - 1 == numbers[-1]
    publisher.kill()
    await asyncio.sleep(5)
    assert states()[3:] == [("dead", False)]


@simulated
async def test_a_reader_that_stops_reading_blocks_the_publisher(world, secret):
    host = world.host("machine", world.link())
    publisher, reader = [await host.start_node(name, secret=secret) for name in "ab"]
    messages = await reader.enter(reader.call(reader.node.subscribe, "n"))
    inbox_of(messages).max_bytes = 16 << 20
    await publisher.run(publisher.node.wait_subscribed("n", timeout=60))
    published = 0

    async def feed():
        nonlocal published
        while published < 200:
            await publisher.node.publish("n", bytes(1 << 20), wait=True)
            published += 1

    async def read():
        return await anext(messages)

    feeding = publisher.run(feed())
    await reader.run(read())
    await asyncio.sleep(10)
    before = published
    await asyncio.sleep(30)
    assert published == before
    assert not feeding.done()
    assert messages.dropped == 0


@simulated
async def test_only_first_subscriptions_get_what_was_published_shortly_before(world):
    """Those that open within two seconds after their node entered, from two seconds before it entered."""
    lan = world.link()
    old, publisher = [await world.host(name, lan).start_node() for name in ("old", "publisher")]
    await asyncio.sleep(10)
    await publisher.run(publisher.node.publish("t", "too old"))
    await asyncio.sleep(3)
    await publisher.run(publisher.node.publish("t", "fleeting"))
    await publisher.run(publisher.node.publish("t", "kept", keep=True))
    await asyncio.sleep(0.1)
    new, at_old, at_new = await world.host("new", lan).start_node(), [], []
    new.started_at -= 10
    for process, received in ((old, at_old), (new, at_new)):
        subscription = process.call(process.node.subscribe, "t")
        await process.enter(process.call(subscription.on_message, received.append))
    await asyncio.sleep(3)
    await publisher.run(publisher.node.publish("t", "new"))
    await asyncio.sleep(1)
    assert [message.value for message in at_old] == ["kept", "new"]
    assert [(message.value, message.kept) for message in at_new] == [
        ("fleeting", False),
        ("kept", True),
        ("new", False),
    ]
