"""Programs that start together meet, and no subscriber handles a message twice."""

import asyncio

import pytest

import covey
from tests.simulation import simulated

pytestmark = pytest.mark.integration


async def read(node, received, **options):
    async with node.subscribe("door", **options).on_message(lambda message: received.append(message.value)):
        await asyncio.sleep(0.3)


async def run_node(received, **options):
    async with covey.Node() as node:
        await read(node, received, **options)


@pytest.mark.parametrize("restart", ["process", "node", "subscription"])
@simulated
async def test_a_restarted_subscriber_gets_no_message_again(world, restart):
    lan, received = world.link(), []
    bell = await world.host("bell", lan).start_node()
    await asyncio.sleep(3)
    house = world.host("house", lan)
    program = await house.start_node()
    await bell.run(bell.node.publish("door", "once"))
    for _ in range(3):
        if restart == "process":
            await program.run(read(program.node, received))
            program.kill()
            program = await house.start_node()
        else:
            await program.run(run_node(received) if restart == "node" else read(program.node, received))
    assert received == ["once"]


@pytest.mark.parametrize("lookback", [True, False])
@simulated
async def test_a_program_that_is_slow_to_start_gets_the_messages_since_its_launch(world, lookback):
    lan, received = world.link(), []
    bell = await world.host("bell", lan).start_node()
    await bell.run(bell.node.publish("door", "before"))
    await asyncio.sleep(0.1)
    program = world.host("house", lan).process("slow")
    await asyncio.sleep(0.1)
    await bell.run(bell.node.publish("door", "after"))
    await asyncio.sleep(1.5)
    await program.run(run_node(received, lookback=lookback))
    assert received == ["after"] * lookback


@simulated
async def test_a_quick_restart_of_a_keeper_leaves_no_gap_and_no_duplicate(world, tmp_path):
    lan = world.link()
    bell, host = await world.host("bell", lan).start_node(), world.host("store", lan)
    for number in range(0, 6, 2):
        store = await host.start_node()
        await store.enter(store.call(store.node.keeper, "door", tmp_path / "keeper.db"))
        await bell.run(bell.node.publish("door", number))
        await asyncio.sleep(0.3)
        history = await store.run(store.node.get("door", since=1))
        assert [message.value for message in history] == [*range(number + 1)]
        await store.exit()
        await bell.run(bell.node.publish("door", number + 1))
        await asyncio.sleep(0.1)
