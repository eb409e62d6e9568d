"""A subscriber that was connected gets what it missed in an outage of two minutes. Nobody gets much older messages."""

import asyncio
from itertools import count

import pytest

from tests.simulation import simulated
from tests.simulation.cameras import Listener

pytestmark = pytest.mark.integration


async def measure(node, interval, size=0):
    for number in count():
        await node.publish("meter", [number, bytes(size)])
        await asyncio.sleep(interval)


async def outage(world, seconds, interval, size=0, *, has_met=True, delay=0):
    """Return a subscriber that has come back after some seconds without its cable."""
    lan = world.link()
    desk = await world.host("desk", lan).start_node()
    listener = await Listener.start(desk, "meter")
    if not has_met:
        desk.host.unplug()
    meter = await world.host("meter", lan).start_node()
    meter.run(measure(meter.node, interval, size))
    await asyncio.sleep(5 + delay)
    desk.host.unplug()
    await asyncio.sleep(seconds)
    desk.host.plug()
    await asyncio.sleep(20)
    return listener


@pytest.mark.parametrize(("interval", "size"), [(0.5, 0), (0.5, 100_000)])
@pytest.mark.parametrize(("seconds", "delay"), [(65, 0), (120, 0), (120, 11), (120, 23)])
@simulated
async def test_an_outage_of_two_minutes_loses_nothing(world, seconds, delay, interval, size):
    listener = await outage(world, seconds, interval, size, delay=delay)
    numbers = [message.value[0] for message in listener.messages]
    assert numbers == [*range(len(numbers))]
    assert len(numbers) > (seconds + 20) / interval
    assert listener.subscription.missed == 0


@simulated
async def test_old_messages_of_a_longer_outage_count_as_missed(world):
    listener = await outage(world, 600, 2)
    assert 120 < max(listener.delays) < 180
    assert listener.accounted == listener.messages[-1].value[0] + 1


@simulated
async def test_a_first_meeting_gets_no_more_than_a_minute(world):
    listener = await outage(world, 110, 2, has_met=False)
    assert 20 < max(listener.delays) < 62
