"""A subscription ends with the newest kept value of a topic, and with `max_age` it gets no old message."""

import asyncio
import time
from itertools import permutations

import pytest

from tests.simulation import simulated

pytestmark = pytest.mark.integration
both_kinds = pytest.mark.parametrize("latest", [False, True])


async def start(world, *names, **link):
    lan = world.link(**link)
    processes = [await world.host(name, lan).start_node() for name in names]
    await asyncio.sleep(3)
    return processes


async def listen(process, pattern, **options):
    received = []

    async def subscribe():
        return process.node.subscribe(pattern, **options).on_message(received.append)

    return await process.run(subscribe()), received


async def keep(process, value, topic="config"):
    await process.run(process.node.publish(topic, value, keep=True))
    await asyncio.sleep(0.5)


def values(messages):
    return [message.value for message in messages]


@both_kinds
@pytest.mark.parametrize("order", [*permutations(range(3))][::2])
@simulated
async def test_a_late_subscriber_ends_with_the_newest_value(world, order, latest):
    reader, *workers = await start(world, "reader", "a", "b", "c")
    workers[0].host.clock_offset = 3600
    for version, worker in enumerate(order):
        await keep(workers[worker], version)
    _, received = await listen(reader, "config", latest=latest)
    await asyncio.sleep(2)
    assert received[-1].value == 2
    if latest:
        assert values(received) == sorted({*values(received)})
    else:
        assert sorted(values(received[:3])) == [0, 1, 2]
        assert len(received) == 3 + (received[2].value != 2)


@both_kinds
@pytest.mark.parametrize("outage", [1.5, 20])
@pytest.mark.parametrize("newest", ["stays", "leaves", "is forgotten"])
@simulated
async def test_a_value_from_before_an_outage_does_not_stay_current(world, outage, newest, latest):
    reader, slow, fast = await start(world, "reader", "slow", "fast")
    await keep(slow, 0)
    _, received = await listen(reader, "config", latest=latest)
    await asyncio.sleep(1)
    ends_at = world.now + outage
    world.drop(lambda packet, host: slow.host in (packet.sender, host) and world.now < ends_at)
    await keep(slow, 1)
    await keep(fast, 2)
    if newest == "leaves":
        fast.run(fast.exit())
    elif newest == "is forgotten":
        await fast.run(fast.node.forget("config"))
    await asyncio.sleep(outage + 20)
    if newest == "is forgotten":
        assert values(received) == [0, 2, 1]
    else:
        assert values(received) == ([0, 2] if latest else [0, 2, 1, 2])
        assert received[-1].kept != latest


@both_kinds
@pytest.mark.parametrize("end", ["kill", "exit"])
@simulated
async def test_last_words_stay_current_when_an_older_value_arrives(world, end, latest):
    reader, standby, active = await start(world, "reader", "standby", "active")
    _, received = await listen(reader, "config", latest=latest)
    await active.run(active.node.last_words("config", "gone", always=True))
    ends_at = world.now + 15
    world.drop(lambda packet, host: standby.host in (packet.sender, host) and world.now < ends_at)
    await keep(standby, "standby")
    await keep(active, "active")
    active.kill() if end == "kill" else await active.exit()
    await asyncio.sleep(40)
    assert values(received) == (["active", "gone"] if latest else ["active", "gone", "standby", "gone"])


@simulated
async def test_a_keeper_that_starts_late_has_the_newest_value(world, tmp_path):
    store, reader, *workers = await start(world, "store", "reader", "a", "b")
    for topic, order in ("config/1", workers), ("config/2", workers[::-1]):
        await keep(order[0], "old", topic)
        await keep(order[1], "new", topic)
    await store.enter(store.call(store.node.keeper, "config/", tmp_path / "keeper.db"))
    await asyncio.sleep(2)
    await workers[1].exit()
    _, received = await listen(reader, "config/")
    await asyncio.sleep(2)
    assert {message.topic: message.value for message in received} == {"config/1": "new", "config/2": "new"}
    await workers[0].exit()
    await asyncio.sleep(1)
    assert values(await reader.run(reader.node.get("config/"))) == ["new", "new"]


@pytest.mark.parametrize("latencies", range(1, 6))
@simulated
async def test_a_keeper_has_the_value_of_a_publisher_that_is_leaving(world, latencies, tmp_path):
    robot, store, reader = await start(world, "robot", "store", "reader", latency=0.02)
    await keep(robot, 7)
    await store.enter(store.call(store.node.keeper, "config", tmp_path / "keeper.db"))
    await asyncio.sleep(3)
    _, received = await listen(reader, "config")
    reading = reader.run(reader.node.get("config"))
    await asyncio.sleep(0.02 * latencies)
    await robot.exit()
    assert values(await reading) == [7]
    await asyncio.sleep(5)
    assert values(received) == [7]


@both_kinds
@pytest.mark.parametrize(("outage", "offset"), [(2, 0), (2, 3600), (20, -3600)])
@simulated
async def test_no_command_from_an_outage_is_delivered_late(world, outage, offset, latest):
    desk, robot = await start(world, "desk", "robot")
    robot.host.clock_offset = offset
    ages = []

    async def drive():
        async with robot.node.subscribe("drive", max_age=0.5, latest=latest) as commands:
            async for command in commands:
                ages.append(world.now - command.value)
                counters[:] = commands.expired, commands.missed + commands.skipped

    async def command():
        await desk.node.wait_subscribed("drive")
        for _ in range(20 * (outage + 20)):
            await desk.node.publish("drive", world.now)
            await asyncio.sleep(0.05)

    counters = []
    robot.run(drive())
    commanding = desk.run(command())
    await asyncio.sleep(2)
    ends_at = world.now + outage
    world.drop(lambda _packet, _host: world.now < ends_at)
    await commanding
    assert max(ages) < 0.51
    assert len(ages) + sum(counters) == 20 * (outage + 20)
    assert latest or counters[0] > 15 * (outage - 0.5)


@simulated
async def test_kept_and_stored_values_expire(world, tmp_path):
    store, reader, gone, present = await start(world, "store", "reader", "gone", "present")
    await store.enter(store.call(store.node.keeper, "config/", tmp_path / "keeper.db"))
    await keep(gone, "stored", "config/1")
    await keep(present, "kept", "config/2")
    await gone.exit()
    await asyncio.sleep(10)
    await keep(present, "fresh", "config/3")
    subscription, received = await listen(reader, "config/", max_age=5)
    assert values(await reader.run(reader.node.get("config/", max_age=5))) == ["fresh"]
    assert values(await reader.run(reader.node.get("config/", max_age=5, since=time.time() - 60))) == [
        "fresh"
    ]
    assert len(await reader.run(reader.node.get("config/", max_age=60))) == 3
    assert (values(received), subscription.expired) == (["fresh"], 2)


@pytest.mark.parametrize("end", ["kill", "exit"])
@simulated
async def test_last_words_count_from_their_delivery(world, end):
    robot, desk = await start(world, "robot", "desk", latency=0.1)
    await robot.run(robot.node.last_words("status", "gone", always=True))
    _, received = await listen(desk, "status", max_age=0.05)
    await asyncio.sleep(10)
    robot.kill() if end == "kill" else await robot.exit()
    await asyncio.sleep(10)
    assert values(received) == ["gone"]


@simulated
async def test_a_keeper_with_a_commit_interval_writes_seldom_and_loses_nothing(world, tmp_path):
    store, sensor = await start(world, "store", "sensor")
    keeper = store.call(store.node.keeper, "config", tmp_path / "keeper.db", commit_interval=4)
    await store.enter(keeper)
    counts = set()
    for number in range(20):
        await keep(sensor, number)
        counts.add(keeper.stored)
    assert len(counts) == 3
    await store.exit()
    assert keeper.stored == 20
