"""A subscription starts when it opens, although the publisher's clock differs and the connection is new."""

import asyncio
import time

import pytest

from tests.simulation import TCP, simulated
from tests.simulation.test_delivery import HELLO
from tests.waiting import until

pytestmark = pytest.mark.integration

LATENCY, INTERVAL = 0.05, 0.005


async def start_pair(world, offset):
    """Return a process that publishes the true time, and one whose clock is ahead by `offset`."""
    lan = world.link(latency=LATENCY, jitter=0)
    hosts = world.host("publisher", lan), world.host("subscriber", lan)
    hosts[1].clock_offset = offset
    publisher, subscriber = [await host.start_node() for host in hosts]

    async def publish():
        while True:
            await publisher.node.publish("t", world.now)
            await asyncio.sleep(INTERVAL)

    await asyncio.sleep(4)
    publisher.run(publish())
    await asyncio.sleep(2)
    return publisher, subscriber


async def lateness(world, node, delay):
    """Subscribe after a delay, and return how long after that the first message was published."""
    await asyncio.sleep(delay)
    async with node.subscribe("t") as times:
        opened_at = world.now
        await asyncio.sleep(2)
        return (await anext(times)).value - opened_at


@pytest.mark.parametrize("offset", [0, 0.03, -0.03, 0.15, -0.15, 3600, -3600])
@simulated
async def test_a_subscription_can_open_at_any_stage_of_connecting(world, offset):
    _, subscriber = await start_pair(world, offset)
    tasks = [subscriber.run(lateness(world, subscriber.node, 0.03 * step)) for step in range(30)]
    found = await asyncio.gather(*tasks)
    undetectable = offset if 0 < offset < LATENCY else 0
    assert max(found) < 2 * INTERVAL + undetectable
    assert min(found) > (-10 * LATENCY if offset else -INTERVAL)


@pytest.mark.parametrize("offset", [0.3, -3, 3600])
@pytest.mark.parametrize(
    ("fault", "delay"),
    [("busy subscriber", 0), ("busy subscriber", 5), ("busy publisher", 5), ("clock set back", 1)],
)
@simulated
async def test_a_spoiled_clock_sample_does_not_move_later_subscriptions(world, offset, fault, delay):
    publisher, subscriber = await start_pair(world, offset)
    sent = []
    world.drop(lambda packet, _: packet.protocol is TCP and HELLO in packet.data and sent.append(packet))

    async def subscribe_twice():
        async with subscriber.node.subscribe("other"):
            await until(lambda: sent, interval=0.001)
            if fault == "busy subscriber":
                time.sleep(4)  # noqa: ASYNC251
            elif fault == "busy publisher":
                publisher.block(4)
            else:
                subscriber.host.clock_offset -= 60
            return await lateness(world, subscriber.node, delay)

    assert abs(await subscriber.run(subscribe_twice())) < (2 * INTERVAL if delay else LATENCY)
