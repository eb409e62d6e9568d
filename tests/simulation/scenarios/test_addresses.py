"""Peers whose connections and datagrams use different addresses."""

import asyncio

import pytest

from tests.simulation import simulated
from tests.simulation.world.network import UDP


@pytest.mark.parametrize("phase", [0, 0.2, 0.5, 0.9])
@simulated
async def test_a_dead_connection_moves_to_the_source_of_the_peers_datagrams(world, phase):
    links = world.link(), world.link()
    with world.drop(lambda packet, _: packet.protocol is UDP):
        robot = await world.host("robot", *links).start_node(ports="26700-26701")
        base = await world.host("base", *links).start_node()
        await robot.enter(robot.node.serve("echo", lambda call: call.value))
        readings = await base.enter(base.call(base.node.subscribe, "reading"))
        await base.run(
            base.node.connect(
                f"tcp://{robot.host.address}:26700", uuid=robot.node.uuid, public_key=robot.node.public_key
            )
        )
        await base.run(base.node.call("echo", 0))
        await robot.run(robot.node.publish("reading", 0, wait=True))
        await base.run(anext(readings))
        await asyncio.sleep(phase)
        robot.host.interface.unplug()
    # The move takes 6 to 12 s, depending on the phase of the announcements.
    assert await base.run(base.node.call("echo", 1, timeout=15)) == 1
    await robot.run(robot.node.publish("reading", 1))
    assert (await base.run(asyncio.wait_for(anext(readings), 5))).value == 1
