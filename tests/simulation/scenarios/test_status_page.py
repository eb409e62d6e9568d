"""What the status page says about programs that crash, restart, block or are in maintenance."""

import asyncio
import time
from itertools import groupby

import pytest

from covey.mesh.headers import HEADER_HOST
from covey.tools.web.status import Status
from covey.tools.web.updates import PageUpdates
from tests.simulation import simulated


async def open_page(world, lan):
    """Start an agent with an open page. Return a function that lists the other nodes' rows by name."""
    agent = await world.host("agent", lan).start_node("agent")
    status = agent.call(Status, agent.node, "secret", ())
    updates = PageUpdates(agent.node, status, show_values=False)

    async def read():
        async for _ in updates.changes():
            pass

    for work in (status.follow(), updates.run(), read()):
        agent.run(work)
    return lambda: {row["name"]: row for row in updates._tables["nodes"].values() if row["name"] != "agent"}


async def act(process, role, name, seconds_per_message=0):
    """Have a node publish or subscribe to a name."""

    async def publish():
        while True:
            await process.node.publish(name, 1)
            await asyncio.sleep(0.1)

    async def subscribe():
        async with process.node.subscribe(name) as messages:
            async for _ in messages:
                time.sleep(seconds_per_message)  # noqa: ASYNC251
                await asyncio.sleep(0)  # A simulated process stops only after the current callback.

    process.run(publish() if role == "publish" else subscribe())


@simulated
async def test_a_publisher_that_blocks_has_one_steady_state(world):
    lan = world.link()
    rows = await open_page(world, lan)
    sensor = await world.host("sensor", lan).start_node("sensor")
    await act(sensor, "publish", "temp")
    await asyncio.sleep(5)

    async def block():
        while True:
            time.sleep(3)  # noqa: ASYNC251
            await asyncio.sleep(0)
            await asyncio.sleep(1)

    sensor.run(block())
    states = []
    for _ in range(60):
        await asyncio.sleep(1)
        states.append((rows()["sensor"]["state"], rows()["sensor"]["blocks"]))
    assert [state for state, _ in groupby(states)] == [("well", False), ("well", True)]


@pytest.mark.parametrize("seconds", [3, 5, 12])
@simulated
async def test_a_subscriber_that_blocks_is_never_silent(world, seconds):
    lan = world.link()
    rows = await open_page(world, lan)
    await act(await world.host("pump", lan).start_node("pump"), "publish", "pump/pressure")
    await asyncio.sleep(5)
    await act(await world.host("logger", lan).start_node("logger"), "subscribe", "pump/", seconds)
    for _ in range(3 * seconds + 2):
        await asyncio.sleep(1)
        assert all(row["state"] == "well" for row in rows().values())
    for _ in range(60):
        await asyncio.sleep(1)
        row = rows()["logger"]
        assert (row["state"], row["blocks"], row["subscriptions"]) == ("well", True, ("pump/",))


@simulated
async def test_a_subscriber_with_a_loose_cable_does_not_count_as_blocking(world):
    lan = world.link()
    rows = await open_page(world, lan)
    await act(await world.host("pump", lan).start_node("pump"), "publish", "pump/pressure")
    host = world.host("robot", lan)
    await act(await host.start_node("robot", expired=30), "subscribe", "pump/")
    await asyncio.sleep(8)
    for _ in range(3):
        host.unplug()
        await asyncio.sleep(5)
        assert rows()["robot"]["state"] == "silent"
        host.plug()
        await asyncio.sleep(5)
        assert (rows()["robot"]["state"], rows()["robot"]["blocks"]) == ("well", False)


@simulated
async def test_a_suspended_subscriber_is_silent(world):
    lan = world.link()
    rows = await open_page(world, lan)
    await act(await world.host("pump", lan).start_node("pump"), "publish", "pump/pressure")
    logger = await world.host("logger", lan).start_node("logger")
    await act(logger, "subscribe", "pump/")
    await asyncio.sleep(8)
    for _ in range(2):
        logger.stop()
        await asyncio.sleep(5)
        assert (rows()["logger"]["state"], rows()["logger"]["unreachable"]) == ("silent", False)
        logger.resume()
        await asyncio.sleep(3)


@pytest.mark.parametrize("reason", ["", "new disk"])
@simulated
async def test_an_agent_that_loses_power_is_missed_unless_it_is_in_maintenance(world, reason):
    lan = world.link()
    rows = await open_page(world, lan)
    host = world.host("db", lan)
    agent = await host.start_node("db", headers={HEADER_HOST: "db"})
    agent.call(lambda: agent.node._running.start_machine().set_maintenance(reason))
    await asyncio.sleep(8)
    host.unplug()
    states = set()
    for _ in range(15):
        await asyncio.sleep(1)
        states |= {row["state"] for row in rows().values()}
    assert states == ({"well"} if reason else {"well", "silent", "gone"})
