"""Short scenarios that show how to use the world."""

import asyncio
import time

import pytest

import covey
from tests.simulation import UDP, World, simulated
from tests.simulation.meshes import names
from tests.waiting import until


async def publish_numbers(node, count, interval=0.1, size=0):
    for number in range(count):
        await node.publish("numbers", [number, bytes(size)])
        await asyncio.sleep(interval)


async def collect(node, received):
    async with node.subscribe("numbers") as messages:
        async for message in messages:
            received.append(message.value[0])


@simulated
async def test_a_killed_peer_exits(world):
    lan = world.link()
    first, second = [await world.host(name, lan).start_node() for name in "ab"]
    await first.run(first.node.wait_for_peers(1))
    second.kill()
    await asyncio.sleep(5)
    assert names(first) == []


@simulated
async def test_a_stopped_peer_stays_and_an_unplugged_one_returns(world):
    lan, secret = world.link(), covey.Secret.generate()
    a, b, c = [await world.host(name, lan).start_node(secret=secret) for name in "abc"]
    await asyncio.sleep(5)
    b.stop()
    c.host.unplug()
    await asyncio.sleep(15)
    assert names(a) == ["b"]
    b.resume()
    c.host.plug()
    await until(lambda: names(a) == ["b", "c"])
    await c.exit()
    await until(lambda: names(a) == ["b"], timeout=1)


@pytest.mark.parametrize("nat", ["cone", "symmetric"])
@simulated
async def test_messages_cross_two_lossy_nats_through_a_seed(world, nat):
    await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    sender, receiver = [
        await world.host(name, world.link(nat=nat)).start_node(seeds="seed")
        for name in ("sender", "receiver")
    ]
    receiver.run(collect(receiver.node, received := []))
    await asyncio.sleep(10)
    world.backbone.loss = world.backbone.reordering = 0.02
    await sender.run(publish_numbers(sender.node, 50, size=20_000))
    await until(lambda: len(received) == 50)
    assert received == list(range(50))


@simulated
async def test_a_busy_topic_is_multicast(world):
    lan = world.link(bandwidth=12.5e6)
    sender, *receivers = [await world.host(name, lan).start_node(multicast=True) for name in "abc"]
    lists = [[] for _ in receivers]
    for receiver, received in zip(receivers, lists, strict=True):
        receiver.run(collect(receiver.node, received))
    await asyncio.sleep(2)
    packets = world.capture()
    await sender.run(publish_numbers(sender.node, 1000, interval=0.003, size=1000))
    await until(lambda: lists == [list(range(1000))] * 2)
    assert (
        sum(len(packet.data) for _, packet in packets if packet.protocol is UDP and packet.is_multicast) > 1e5
    )


@simulated
async def test_a_handler_that_sleeps_in_its_thread_answers_a_node_on_the_same_host(world):
    host = world.host("machine", world.link())
    server, client = await host.start_node("server"), await host.start_node("client")
    await server.enter(server.node.serve("slow", lambda call: time.sleep(3) or call.value, thread=True))
    started = world.now
    assert await client.run(client.node.call("slow", 7, timeout=10)) == 7
    assert 3 < world.now - started < 4


@simulated
async def test_a_node_is_found_at_its_new_address(world):
    lan = world.link()
    server, client = [await world.host(name, lan).start_node() for name in ("server", "client")]
    await server.enter(server.node.serve("echo", lambda call: call.value))
    await asyncio.sleep(5)
    server.host.interface.change_address()
    await asyncio.sleep(30)
    assert await client.run(client.node.call("echo", 1)) == 1


@pytest.mark.parametrize("cancels", [False, True])
def test_an_exception_that_nobody_retrieves_fails_the_test(cancels):
    @simulated
    async def scenario(world):
        async def program():
            raise LookupError

        process = world.host("machine", world.link()).start(program())
        await asyncio.sleep(1)
        if cancels:
            process.task.cancel()

    with pytest.raises(AssertionError, match="never retrieved"):
        scenario()


def test_a_failure_shows_the_traceback_of_a_program_that_has_crashed():
    @simulated
    async def scenario(world):
        async def crashing_program():
            raise LookupError("the cause")

        world.host("machine", world.link()).start(crashing_program())
        await until(lambda: False, timeout=1)

    with pytest.raises(
        (AssertionError, TimeoutError), match=r"(?s)in crashing_program.*LookupError: the cause"
    ):
        scenario()


@pytest.mark.parametrize("ending", ["exit", "kill", "stop"])
@pytest.mark.parametrize("delay", [0.1, 60])
def test_a_crashed_background_task_is_reported_unless_its_process_was_interrupted_at_once(ending, delay):
    async def scenario(world):
        process = await world.host("machine", world.link()).start_node()
        # This raises ValueError outside the tests' own code, as a task of covey would.
        task = process.call(asyncio.create_task, asyncio.wait([]))
        await asyncio.sleep(delay)
        if ending == "exit":
            await process.exit()
        else:
            getattr(process, ending)()
        await asyncio.sleep(60)
        return task

    world = World()
    task = world.run(scenario)
    assert isinstance(task.exception(), ValueError)
    assert len(world.errors) == (ending == "exit" or delay == 60)
