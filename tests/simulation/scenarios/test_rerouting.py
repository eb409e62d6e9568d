"""A subscriber that changes its route to a publisher goes on reading until the new connection is up."""

import asyncio

import pytest

from tests.simulation import simulated
from tests.simulation.meshes import Mesh, is_syn

pytestmark = pytest.mark.integration


async def start_pair(world, layout):
    """Return a publisher, its subscriber, and the values that the subscriber receives."""
    publisher, subscriber = (await Mesh(world, layout).start(2)).members
    values = []

    async def read():
        async for message in subscriber.node.subscribe("t"):
            values.append(message.value)  # noqa: PERF401 - the test reads the list meanwhile

    subscriber.run(read())
    await publisher.run(publisher.node.wait_subscribed("t"))
    await asyncio.sleep(1)
    return publisher, subscriber, values


def reroute(subscriber, publisher):
    subscriber.call(subscriber.node._running.topics.reconnect_peer, publisher.node.uuid)


@pytest.mark.parametrize("layout", ["routed", "nat"])
@pytest.mark.parametrize("flushes", [False, True])
@simulated
async def test_a_publisher_never_lacks_a_subscriber_that_changes_its_route(world, layout, flushes):
    publisher, subscriber, values = await start_pair(world, layout)
    for number in range(200):
        if number in (0, 1):
            reroute(subscriber, publisher)
        assert await publisher.run(publisher.node.publish("t", number)) == 1
        if flushes:
            await publisher.run(publisher.node.flush())
            assert values[-1] == number
        else:
            await asyncio.sleep(0.003)
    await asyncio.sleep(1)
    assert values == [*range(200)]


@pytest.mark.parametrize("breaks", [False, True])
@simulated
async def test_the_old_connection_serves_while_the_new_route_is_blocked(world, breaks):
    publisher, subscriber, values = await start_pair(world, "link")
    with world.drop(lambda packet, _: is_syn(packet, but_to=0)):
        reroute(subscriber, publisher)
        await publisher.run(publisher.node.publish("t", 1))
        await asyncio.sleep(0.5)
        assert values == [1]
        if breaks:
            publisher.host.reset_connections()
        await publisher.run(publisher.node.publish("t", 2))
        if not breaks:
            await publisher.exit()
    await asyncio.sleep(10)
    assert values == [1, 2]
    assert len(subscriber.node._running.topics._subscribing._running) == breaks


@pytest.mark.parametrize("is_killed", [False, True])
@simulated
async def test_an_uncounted_loss_is_logged_although_the_new_route_never_came_up(world, caplog, is_killed):
    publisher, subscriber, values = await start_pair(world, "link")
    await publisher.run(publisher.node.publish("t", 1))
    await asyncio.sleep(1)
    world.drop(lambda packet, _: is_syn(packet, but_to=0))
    reroute(subscriber, publisher)
    subscriber.host.reset_connections()
    await publisher.run(publisher.node.publish("t", 2))
    if is_killed:
        publisher.kill()
    else:
        await publisher.exit()
    await asyncio.sleep(40)
    assert values == [1]
    assert caplog.text.count("an unknown number") == 1


@pytest.mark.parametrize("seconds", [0.003, 0.033, 0.043, 0.063])
@simulated
async def test_a_publisher_may_leave_during_the_new_handshake(world, caplog, seconds):
    publisher, subscriber, values = await start_pair(world, "link")
    world.delay(0.01, lambda *_: True)
    await asyncio.sleep(12)
    reroute(subscriber, publisher)
    await asyncio.sleep(seconds)
    await publisher.run(publisher.node.publish("t", 1))
    await publisher.exit()
    await asyncio.sleep(15)
    assert values == [1]
    assert "an unknown number" not in caplog.text
