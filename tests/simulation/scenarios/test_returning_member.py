"""A member returns from an outage during which another one was revoked."""

import asyncio
from contextlib import suppress

import pytest

from covey.errors import CoveyError
from covey.mesh.events import Shout
from tests.simulation import simulated
from tests.simulation.explorer.security import MESH, Certificates
from tests.simulation.meshes import Mesh

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]


async def chatter(node, other):
    """Publish, shout and call all the time."""

    async def call():
        while True:
            with suppress(CoveyError, TimeoutError):
                await node.call(f"log/{other}", node.name, timeout=20)
            await asyncio.sleep(0.5)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(call())
        for number in range(10**9):
            await node.publish("count", number)
            await node.shout("all", b"hello")
            await asyncio.sleep(0.2)


async def listen(node, heard):
    """Note the kind, the sender and the value of all that arrives."""

    async def shouts():
        async for event in node.events():
            if isinstance(event, Shout):
                heard.append(("shout", event.peer.name, None))

    await node.join("all")
    async with (
        node.serve(f"log/{node.name}", lambda call: heard.append(("call", call.value, None))),
        node.subscribe("count") as messages,
        asyncio.TaskGroup() as tasks,
    ):
        tasks.create_task(shouts())
        async for message in messages:
            heard.append(("message", message.sender.name, message.value))


async def start(world, folder, layout, expired):
    mesh, security = Mesh(world, layout, mesh=MESH, expired=expired), Certificates(folder)
    for name in ("seed0", "m1", "m2", "m3"):
        security.enroll(name, restricted=False)
    for host in mesh.seed_hosts:
        await mesh.start_seed(host, **security.credentials("seed0"))
    heard = {}
    for name, other in (("m1", "m2"), ("m2", "m3"), ("m3", "m2")):
        member = await mesh.add(**security.credentials(name))
        member.run(listen(member.node, heard.setdefault(name, [])))
        member.run(chatter(member.node, other))
    await mesh.heals()
    await asyncio.sleep(5)
    return mesh, security, heard


@pytest.mark.parametrize("layout", ["link", "routed"])
@pytest.mark.parametrize(("outage", "expired"), [(7, None), (14, None), (100, None), (14, 60)])
@simulated
async def test_a_returning_member_exchanges_nothing_with_a_revoked_one(
    world, tmp_path, layout, outage, expired
):
    mesh, security, heard = await start(world, tmp_path, layout, expired)
    informed, returning, _ = mesh.members
    returning.host.unplug()
    await asyncio.sleep(1)
    security.revoke("m3", informed)
    await asyncio.sleep(outage - 1)
    for notes in heard.values():
        notes.clear()
    returning.host.plug()
    await mesh.heals(35, [informed, returning])
    await asyncio.sleep(10)
    assert {kind for kind, sender, _ in heard["m3"] if sender == "m2"} == set()
    assert {kind for kind, sender, _ in heard["m2"] if sender == "m3"} == set()
    assert {kind for kind, sender, _ in heard["m2"] if sender == "m1"} == {"message", "shout", "call"}


@simulated
async def test_a_connection_that_is_replaced_before_the_quarantine_leaves_no_backlog(world, tmp_path):
    mesh, security, heard = await start(world, tmp_path, "link", 60)
    informed, returning, revoked = mesh.members
    returning.host.unplug()
    await asyncio.sleep(1)
    security.revoke("m3", informed)
    await asyncio.sleep(1)
    connection = returning.node._running.connections.outgoing.get(revoked.node.uuid)
    returning.call(connection.redial, connection.endpoint)
    await asyncio.sleep(5)
    heard["m3"].clear()
    returning.host.plug()
    await asyncio.sleep(10)
    assert {kind for kind, sender, _ in heard["m3"] if sender == "m2"} == set()


@pytest.mark.parametrize("layout", ["link", "routed"])
@pytest.mark.parametrize(("outage", "expired"), [(3, None), (14, None), (14, 60)])
@simulated
async def test_the_quarantine_after_an_outage_loses_no_message(world, tmp_path, layout, outage, expired):
    mesh, _, heard = await start(world, tmp_path, layout, expired)
    returning = mesh.members[1]
    returning.host.unplug()
    await asyncio.sleep(outage)
    returning.host.plug()
    await asyncio.sleep(8)
    assert not (expired and mesh.exits)
    for reader, publisher in (("m1", "m2"), ("m2", "m1")):
        numbers = [value for kind, sender, value in heard[reader] if (kind, sender) == ("message", publisher)]
        assert numbers == list(range(numbers[0], numbers[-1] + 1))
        assert numbers[-1] > 5 * (outage + 12)


@simulated
async def test_a_short_program_reaches_a_member_whose_only_peer_was_lost(world, tmp_path):
    mesh, security = Mesh(world, "link", mesh=MESH), Certificates(tmp_path)
    for name in ("m1", "m2", "m3"):
        security.enroll(name, restricted=False)
    reader, lost = [await mesh.add(**security.credentials(name)) for name in ("m1", "m2")]
    heard = []
    reader.run(listen(reader.node, heard))
    await mesh.heals()
    lost.host.unplug()
    await asyncio.sleep(30)
    short = await mesh.add(**security.credentials("m3"))
    await short.run(short.node.publish("count", 7))
    await short.exit()
    await asyncio.sleep(5)
    assert heard == [("message", "m3", 7)]
