"""A node can leave at any moment of its first handshakes: it ends, reports no error, and leaves nothing behind.

Closing takes only a few iterations of the event loop. The visitors are slow, so that packets arrive between those.
"""

import asyncio
import itertools
import os
import time
from contextlib import asynccontextmanager, suppress
from uuid import uuid4

import pytest

import covey
from covey.discovery.beacon import BeaconService
from covey.discovery.medium import Announcement
from covey.errors import CallFailed, NoRoute, NoService, OptionError, StateError
from covey.mesh.events import Entered
from covey.util.timers import wait_event
from tests.simulation import UDP, simulated
from tests.simulation.explorer.invariants import Invariants
from tests.simulation.explorer.leaks import leftovers
from tests.simulation.explorer.security import MESH, MODES
from tests.simulation.meshes import Mesh

ROUNDS = int(os.environ.get("LEAVING_ROUNDS", "10"))


async def subscribe(node):
    await node.subscribe("t").__aenter__()  # It stays open while the node leaves.


async def publish(node):
    await node.publish("t", 1, keep=True)


async def serve(node):
    await node.serve("echo", lambda call: call.value).__aenter__()


async def call(node):
    with suppress(CallFailed, NoService):
        await node.call("echo", 1)


async def greet(node):
    async for event in node.events():
        if isinstance(event, Entered):
            with suppress(NoRoute):
                await node.whisper(event.peer, b"hello")


PROGRAMS = [subscribe, publish, serve, call, greet]


async def visit(options, programs, cue, patience):
    """Run programs until the cue, and leave. Leaving is cancelled after `patience` seconds."""
    with suppress(TimeoutError):
        async with (
            asyncio.timeout(None) as limit,
            covey.Node(**options) as node,
            asyncio.TaskGroup() as group,
        ):
            tasks = [group.create_task(program(node)) for program in programs]
            await wait_event(cue, 5)
            if patience is not None:
                limit.reschedule(time.monotonic() + patience)
            for task in tasks:
                task.cancel()


@pytest.mark.parametrize(
    ("layout", "has_udp"), [("link", True), ("routed", True), ("routed", False), ("nat", True)]
)
@pytest.mark.parametrize("mode", ["open", "secret", "authority"])
@pytest.mark.usefixtures("short_secret_chain")
@simulated
async def test_a_node_leaves_while_it_meets_its_peers(world, tmp_path, layout, has_udp, mode):
    random, security, mesh = world.random, MODES[mode](tmp_path), Mesh(world, layout, mesh=MESH)
    world.drop(lambda packet, _: packet.protocol is UDP and not has_udp)
    hosts = [world.host(name, mesh.new_link()) for name in "ab"]
    for name in ("seed", "resident", "a", "b"):
        security.enroll(name, restricted=False)
    for host in mesh.seed_hosts:
        await mesh.start_seed(host, **security.credentials("seed"))
    resident = await mesh.add(**security.credentials("resident"))
    for program in PROGRAMS:
        resident.run(program(resident.node))

    async def check_visit(host):
        discover = random.choice(["beacon", []]) if mesh.seeds else "beacon"
        options = {"name": host.name, "mesh": MESH, "discover": discover, **security.credentials(host.name)}
        options[random.choice(["seeds", "gossip_connect"])] = [seed.name for seed in mesh.seed_hosts]
        programs = random.sample(PROGRAMS, random.randint(0, 3))
        step = 10 ** random.uniform(-5, -2)
        patience = random.choice([None, random.uniform(0, 100 * step)])
        cue, packets, last = asyncio.Event(), itertools.count(), random.randrange(60)

        def count(_packet, receiver):
            if receiver is host and next(packets) == last:
                cue.set()

        visitor = host.start(visit(options, programs, cue, patience), host.name)
        visitor.callback_time = step
        with world.drop(count):
            await asyncio.wait([visitor.task], timeout=Invariants.LEAVING_TIME)
        await asyncio.sleep(1)
        assert not await leftovers(visitor), (programs, last, patience)
        visitor.task.result()
        visitor.kill()

    for _ in range(ROUNDS):
        await asyncio.gather(*map(check_visit, hosts))


@simulated
async def test_a_publisher_enters_in_any_iteration_of_leaving(world):
    link, options = world.link(), {"secret": covey.Secret.generate(), "discover": []}
    await world.host("seed", link).start_node(gossip_bind="tcp://*:5670", **options)
    host = world.host("visitor", link)

    async def leave_after(iterations):
        async with covey.Node(gossip_connect=["seed"], **options) as node:
            await subscribe(node)
            for _ in range(iterations):
                await asyncio.sleep(0)

    for iterations in range(50):
        visitor = host.start(leave_after(iterations))
        visitor.callback_time = 0.001
        await asyncio.wait([visitor.task], timeout=Invariants.LEAVING_TIME)
        assert not await leftovers(visitor), iterations


@asynccontextmanager
async def named_sockets(node, _path):
    async with covey.Pub(node=node) as publisher, covey.Sub(node=node) as subscriber:
        await publisher.bind("mesh://prices")
        await subscriber.connect("mesh://prices")
        yield


PARTS = {
    "keeper": lambda node, path: node.keeper("t", path),
    "offer": lambda node, _: node.offer("web", 80),
    "service": lambda node, _: node.serve("echo", lambda call: call.value),
    "sealed group": lambda node, _: node.sealed_group("g"),
    "sockets": named_sockets,
}


@pytest.mark.parametrize("is_cancelled", [True, False], ids=["cancelled", "node leaves"])
@pytest.mark.parametrize("part", PARTS)
@simulated
async def test_a_part_is_interrupted_in_any_iteration(world, tmp_path, part, is_cancelled):
    link, secret = world.link(), covey.Secret.generate()
    host, resident = world.host("visitor", link), await world.host("resident", link).start_node(secret=secret)
    await resident.enter(resident.call(resident.node.sealed_group, "g"))

    async def open_and_close(node):
        with suppress(StateError):
            async with PARTS[part](node, tmp_path / "kept"):
                pass

    async def interrupt_after(iterations):
        async with covey.Node(secret=secret) as node:
            await node.wait_for_peers()
            task = asyncio.create_task(open_and_close(node))
            for _ in range(iterations):
                await asyncio.sleep(0)
            was_done = task.done()
            if is_cancelled:
                task.cancel()
                await asyncio.wait([task])
                assert not node.groups, iterations
                async with PARTS[part](node, tmp_path / "kept"):
                    pass
        with suppress(asyncio.CancelledError):
            await task
        return was_done

    for iterations in range(50):
        visitor = host.start(interrupt_after(iterations))
        visitor.callback_time = 0.0001
        await asyncio.wait([visitor.task], timeout=Invariants.LEAVING_TIME)
        await asyncio.sleep(1)
        assert not await leftovers(visitor), iterations
        if visitor.task.result():
            break


@simulated
async def test_get_fails_if_the_node_leaves_before_it_has_all_values(world):
    visitor, stalled = (await Mesh(world, "link").start(2)).members
    await stalled.run(publish(stalled.node))
    await asyncio.sleep(1)
    stalled.stop()
    getting = visitor.run(visitor.node.get("t", timeout=None))
    await asyncio.sleep(0.1)
    await visitor.exit()
    with pytest.raises(TimeoutError, match="the node has left the mesh"):
        await asyncio.wait_for(getting, 1)


@simulated
async def test_unsent_whispers_are_counted_if_leaving_is_cancelled(world):
    link = world.link()
    stalled = await world.host("stalled", link).start_node()

    async def whisper_and_leave():
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit, covey.Node() as node:
                await node.wait_for_peers()
                await node.whisper("stalled", b"hello")
                await asyncio.sleep(1)
                stalled.stop()
                for _ in range(100):
                    await node.whisper("stalled", bytes(100_000))
                limit.reschedule(time.monotonic() + 0.3)
        assert limit.expired()
        return node.statistics().undelivered

    assert await world.host("visitor", link).start(whisper_and_leave()).task > 0


@simulated
async def test_a_keeper_closes_its_file_if_all_its_tasks_are_cancelled(world, tmp_path):
    async def open_and_close(node, opened):
        async with node.keeper("t", tmp_path / "kept"):
            opened.set_result(None)

    async def interrupt():
        async with covey.Node() as node:
            for iterations in range(25):
                async with node.keeper("t", tmp_path / "kept"):  # fails if the file is still locked
                    others, opened = asyncio.all_tasks(), asyncio.Future()
                owner = asyncio.create_task(open_and_close(node, opened))
                await opened
                for _ in range(iterations):
                    await asyncio.sleep(0)
                for task in asyncio.all_tasks() - others:  # as at the end of `asyncio.run`
                    task.cancel()
                await asyncio.wait([owner])

    await world.host("visitor", world.link()).start(interrupt()).task


@simulated
async def test_a_sealed_group_that_fails_to_open_leaves_only_what_it_joined(world):
    link, secret = world.link(), covey.Secret.generate()
    resident = await world.host("resident", link).start_node(secret=secret)
    await resident.enter(resident.call(resident.node.sealed_group, "g"))

    async def visit():
        async with covey.Node(secret=secret) as node, node.sealed_group("g") as group:
            await group.wait_members()
            await asyncio.sleep(1)  # Otherwise a second copy of the keys may still be on its way.
            # Without the resident's keys, the second group is still opening when the time is up.
            with world.cut(visitor, [resident.host]), pytest.raises(TimeoutError):
                async with asyncio.timeout(0.1), node.sealed_group("g"):
                    pass
            assert node.groups == {"sealed/g"}
            with pytest.raises(OptionError) as caught:
                async with node.sealed_group("x" * 250):
                    pass
            assert caught.value.__context__ is None

    visitor = world.host("visitor", link)
    await visitor.start(visit()).task


@simulated
async def test_jobs_that_are_running_leave_no_timers(world):
    link, started = world.link(), asyncio.Event()

    async def work(_call):
        started.set()
        await asyncio.sleep(3600)

    async def abandon_jobs():
        async with covey.Node() as node:
            reading = asyncio.ensure_future(anext(node.map("work", [1], timeout=600)))
            await started.wait()
            await asyncio.sleep(1)
            reading.cancel()

    worker = await world.host("worker", link).start_node()
    await worker.enter(worker.node.serve("work", work))
    visitor = world.host("visitor", link).start(abandon_jobs())
    await visitor.task
    assert not await leftovers(visitor)


@simulated
async def test_a_beacon_service_that_is_entered_again_follows_a_new_address(world):
    host = world.host("visitor", world.link())

    async def visit_twice():
        async with BeaconService(Announcement(uuid4(), 4000), lambda _: None) as service:
            await asyncio.sleep(10)
        async with service:
            await asyncio.sleep(10)
            host.interface.change_address()
            await asyncio.sleep(10)
            sent = service.statistics().sent
            await asyncio.sleep(10)
            assert service.statistics().sent > sent

    await host.start(visit_twice()).task
