"""A node tells its peers which program it runs, and whether that has failed."""

import asyncio

import pytest

import covey
from covey.mesh.headers import program_in
from tests.simulation import UDP, simulated
from tests.simulation.explorer.security import MESH, MODES
from tests.simulation.meshes import Mesh, peer_of
from tests.waiting import until


def record_exits(process):
    exits = []

    async def follow():
        async for event in process.node.events():
            if isinstance(event, covey.Exited):
                exits.append(event)  # noqa: PERF401

    process.run(follow())
    return exits


def start_asking(process):
    process.call(process.node._running.connections.membership.programs.start_asking)


@pytest.mark.parametrize("connected", [False, True], ids=["idle", "connected"])
@pytest.mark.parametrize("layout", ["link", "routed", "nat"])
@simulated
async def test_only_the_exit_after_an_exception_is_a_failure(world, layout, connected):
    mesh = await Mesh(world, layout).start(3)
    if connected:
        await mesh.call_each_other()
    observer, failing, ending = mesh.members
    exits = record_exits(observer)
    await failing.fail()
    await ending.exit()
    await until(lambda: len(exits) == 2)
    found = {event.peer.name: (event.reason, event.failed) for event in exits}
    assert found == {failing.name: ("goodbye", True), ending.name: ("goodbye", False)}


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("seconds", [0, 10])
@simulated
async def test_a_failure_arrives_with_its_program_in_every_security_mode(world, tmp_path, mode, seconds):
    lan, security = world.link(), MODES[mode](tmp_path)
    for name in ("agent", "other", "attic"):
        security.enroll(name, restricted=False)
    agent, other = [
        await world.host(name, lan).start_node(mesh=MESH, **security.credentials(name))
        for name in ("agent", "other")
    ]
    start_asking(agent)
    await asyncio.sleep(5)
    seen = record_exits(agent), record_exits(other)
    failing = await world.host("attic", lan).start_node(mesh=MESH, **security.credentials("attic"))
    await asyncio.gather(*(one.run(one.node.wait_for_peers(2)) for one in (agent, other)))
    await asyncio.sleep(seconds)
    await failing.fail()
    await until(lambda: all(seen))
    assert [exits[0].failed for exits in seen] == [True, True]
    assert program_in(seen[0][0].peer.headers).machine == "attic"


@pytest.mark.parametrize("asks", ["first", "last", "over a connection"])
@pytest.mark.parametrize("layout", ["link", "nat"])
@simulated
async def test_a_node_learns_the_program_of_a_peer(world, layout, asks):
    mesh = await Mesh(world, layout).start(1)
    (asker,) = mesh.members
    if asks == "first":
        start_asking(asker)
    other = await mesh.add()
    await mesh.heals()
    if asks == "last":
        start_asking(asker)
    elif asks == "over a connection":
        await mesh.call_each_other()
    await asyncio.sleep(0.5)
    program = program_in(peer_of(asker, other).headers)
    assert (program.machine, program.is_named) == (other.host.name, True)


@simulated
async def test_a_program_is_not_repeated_at_rest(world):
    lan = world.link()
    agent = await world.host("cellar", lan).start_node("agent", trust="open")
    start_asking(agent)
    packets = world.capture()
    await world.host("attic", lan).start_node("camera", trust="open")
    await asyncio.sleep(60)
    assert sum(packet.protocol is UDP and b"attic" in packet.data for _, packet in packets) == 1
