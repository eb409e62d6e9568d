"""A silent program that an operation on state does not need causes no delay, and still gets the value."""

import asyncio

import pytest

import covey
from covey.tools.commands import pub
from tests.simulation import simulated
from tests.simulation.commands import run_command
from tests.simulation.scenarios.test_interest import listen

pytestmark = pytest.mark.integration

TOPIC = "house/target"
SILENCE = 40


async def start_keeper(world, lan, folder):
    keeper = await world.host("keeper", lan).start_node()
    await keeper.enter(keeper.call(keeper.node.keeper, "house/", folder / "house.db"))
    await keeper.run(keeper.node.retain(TOPIC, 21))
    return keeper


async def start_viewer(world, lan):
    viewer = await world.host("viewer", lan).start_node()
    _, viewer.values = await listen(viewer, "house/")
    return viewer


def suspend(process):
    process.stop()
    asyncio.get_running_loop().call_later(SILENCE, process.resume)


async def retain(node):
    await node.retain(TOPIC, 23)
    return [23]


async def delete(node):
    await node.clear(TOPIC)
    return [b""]


async def retain_and_log(node):
    await node.publish("logs/job", "begun")
    return await retain(node)


async def retain_and_announce(node):
    await node.publish("house/news", "changed")
    return ["changed", *await retain(node)]


@pytest.mark.parametrize("has_met", [False, True])
@pytest.mark.parametrize("operation", [retain, delete, retain_and_log, retain_and_announce])
@simulated
async def test_a_job_waits_at_its_end_only_for_messages_that_no_keeper_passes_on(
    world, tmp_path, caplog, operation, has_met
):
    lan = world.link()
    await start_keeper(world, lan, tmp_path)
    viewer = await start_viewer(world, lan)
    host = world.host("job", lan)
    job = await host.start_node() if has_met else None
    if has_met:
        await job.run(job.node.retain(TOPIC, 21))
    await asyncio.sleep(10)
    viewer.values.clear()
    suspend(viewer)
    await asyncio.sleep(1)
    began = world.now
    job = job or await host.start_node()
    expected = await job.run(operation(job.node))
    await job.exit()
    if operation in (delete, retain_and_announce):
        assert world.now - began > SILENCE - 2
    else:
        assert (world.now - began < 8, caplog.text) == (True, "")
    await asyncio.sleep(SILENCE)
    assert {*viewer.values} == {*expected}


@simulated
async def test_pub_with_retain_does_not_wait_for_a_suspended_viewer(world, tmp_path, caplog):
    lan = world.link()
    await start_keeper(world, lan, tmp_path)
    viewer = await start_viewer(world, lan)
    await asyncio.sleep(10)
    suspend(viewer)
    await asyncio.sleep(1)
    began = world.now
    assert await run_command(world.host("job", lan), pub, TOPIC, "23", "--retain") == 0
    assert (world.now - began < 8, caplog.text) == (True, "")


@pytest.mark.parametrize("publishes", [False, True])
@pytest.mark.parametrize("block", [1.2, 4.5])
@simulated
async def test_an_unrelated_busy_program_does_not_prolong_a_read(world, tmp_path, block, publishes):
    lan = world.link()
    keeper = await start_keeper(world, lan, tmp_path)
    reader = await world.host("reader", lan).start_node()
    stranger = await world.host("stranger", lan).start_node()
    if publishes:
        await stranger.run(stranger.node.publish("metrics/loss", 1))
    assert (await reader.run(reader.node.current(TOPIC))).value == 21
    await keeper.exit()

    async def compute():
        while True:
            stranger.block(block)
            await asyncio.sleep(block + 0.01)

    computing = asyncio.create_task(compute())
    for _ in range(8):
        began = world.now
        with pytest.raises(covey.IncompleteResult, match="keeper"):
            await reader.run(reader.node.current(TOPIC))
        assert world.now - began < 6
    computing.cancel()


@simulated
async def test_a_read_outlasts_the_restart_of_a_keeper_on_a_slow_link(world, tmp_path):
    lan = world.link()
    world.delay(0.3, lambda *_: True)
    keeper = await start_keeper(world, lan, tmp_path)
    reader = await world.host("reader", lan).start_node()
    await asyncio.sleep(15)
    assert (await reader.run(reader.node.current(TOPIC))).value == 21
    await keeper.exit()
    await asyncio.sleep(2)
    reading = reader.run(reader.node.current(TOPIC))
    await asyncio.sleep(3)
    keeper = await keeper.host.start_node()
    await keeper.enter(keeper.call(keeper.node.keeper, "house/", tmp_path / "house.db"))
    assert (await reading).value == 21
