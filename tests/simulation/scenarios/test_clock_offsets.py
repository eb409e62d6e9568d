"""A subscription starts when it opens, although the publisher's clock differs and the connection is new."""

import asyncio
import time
from itertools import product

import pytest

from tests.simulation import TCP, simulated
from tests.simulation.meshes import watch_hellos
from tests.waiting import until

pytestmark = pytest.mark.integration

LATENCY, INTERVAL = 0.05, 0.005


async def start_pair(world, offset):
    """Start a process that publishes the true time, and return one whose clock is ahead by `offset`."""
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
    return subscriber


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
    subscriber = await start_pair(world, offset)
    tasks = [subscriber.run(lateness(world, subscriber.node, 0.03 * step)) for step in range(30)]
    found = await asyncio.gather(*tasks)
    undetectable = offset if 0 < offset < LATENCY else 0
    assert max(found) < 2 * INTERVAL + undetectable
    assert min(found) > (-10 * LATENCY if offset else -INTERVAL)


@pytest.mark.parametrize(
    ("fault", "offset"),
    [*product(["busy subscriber", "clock set back"], [0, 0.3, -3, 3600]), ("outage", 0)],
)
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_subscription_can_open_while_the_first_clock_sample_is_missing(world, fault, offset):
    subscriber = await start_pair(world, offset)
    sent = watch_hellos(world)

    async def subscribe_twice():
        async with subscriber.node.subscribe("other"):
            await until(lambda: sent, interval=0.001)
            if fault == "busy subscriber":
                time.sleep(4)  # noqa: ASYNC251
            elif fault == "outage":
                world.drop(lambda packet, _: packet.protocol is TCP and world.now < sent[0] + 2.5)
            else:
                subscriber.host.clock_offset -= 60
            return await lateness(world, subscriber.node, 0 if fault == "busy subscriber" else 1.5)

    # The start is early by at most the handshake, which takes three one-way trips.
    assert -4 * LATENCY < await subscriber.run(subscribe_twice()) < LATENCY
