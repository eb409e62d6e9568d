"""Two members can call each other again, whichever step of their greeting has failed."""

import asyncio

import pytest

from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import TCP, UDP, simulated
from tests.simulation.meshes import Mesh
from tests.simulation.world.tcp import SYN
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("seconds", [5, 13])
@simulated
async def test_a_member_could_not_connect_back_for_a_while(world, tmp_path, seconds):
    authority, mesh = CertificateAuthority(tmp_path), Mesh(world, "link", relay=False)
    walled = await mesh.add(trust=authority.member("walled"))

    def is_opening(packet, _):
        return packet.protocol is TCP and packet.header.kind is SYN and packet.sender is walled.host

    with world.drop(is_opening):
        new = await mesh.add(trust=authority.member("new"))
        await new.run(new.node.wait_for_peers(1))
        await new.run(new.node.whisper(walled.name, b"early"))
        await asyncio.sleep(seconds)
    await asyncio.sleep(15)
    mesh.exits.clear()
    await mesh.call_each_other()
    await asyncio.sleep(20)
    assert not mesh.exits


@pytest.mark.usefixtures("own_timeouts_only")
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_member_that_dropped_a_peer_before_it_could_answer_learns_the_services_again(world):
    mesh = Mesh(world, "link", relay=False)
    patient, hasty = await mesh.add(evasive=30, expired=60), await mesh.add()
    await mesh.heals()

    def is_answer(packet, _):
        return packet.protocol is TCP and packet.sender is hasty.host and b"X-COVEY" in packet.data

    with world.drop(is_answer):
        await patient.run(patient.node.whisper(hasty.name, b"early"))
        await asyncio.sleep(0.1)
        with world.cut(patient.host, hasty.host):
            await until(lambda: not hasty.node.peers(), interval=0.1, timeout=30)
            hasty.host.reset_connections()
            patient.host.reset_connections()
    with world.cut(patient.host, hasty.host, protocol=UDP):  # Announcements would list the services too.
        await asyncio.sleep(10)
        await mesh.call_each_other()


@pytest.mark.parametrize("seconds", [13, 31])
@simulated
async def test_a_member_that_gave_up_connecting_back_gets_the_greeting_again(world, seconds):
    mesh = Mesh(world, "link", relay=False)
    walled = await mesh.add()

    def is_opening(packet, _):
        return packet.protocol is TCP and packet.header.kind is SYN and packet.sender is walled.host

    with world.drop(is_opening):
        new = await mesh.add()
        await new.run(new.node.wait_for_peers(1))
        await new.run(new.node.whisper(walled.name, b"early"))
        await asyncio.sleep(seconds)
    await mesh.heals()
    mesh.exits.clear()
    await mesh.call_each_other()
    await asyncio.sleep(20)
    assert not mesh.exits


@pytest.mark.parametrize("seconds", [13, 23])
@simulated
async def test_members_without_udp_meet_soon_after_one_can_connect_back(world, seconds):
    world.drop(lambda packet, _: packet.protocol is UDP)
    mesh = await Mesh(world, "routed", relay=False).start(1)
    walled = mesh.members[0].host
    with world.drop(lambda one, _: one.protocol is TCP and one.header.kind is SYN and one.sender is walled):
        await mesh.add()
        await asyncio.sleep(seconds)
    await mesh.heals()
    await mesh.call_each_other()
    await asyncio.sleep(20)
    assert not mesh.exits


@simulated
async def test_a_member_that_moves_before_its_port_is_reached_still_enters(world):
    mesh = await Mesh(world, "link", relay=False).start(1)
    host = world.host("moving", mesh.new_link())
    with world.drop(lambda packet, to: packet.protocol is TCP and packet.header.kind is SYN and to is host):
        await mesh.add(host)
        await asyncio.sleep(2)
        host.interface.change_address()
    await mesh.heals()
    await mesh.call_each_other()


@simulated
async def test_two_remote_peers_check_their_idle_connections_with_three_messages(world):
    await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    a, b = [await world.host(name, world.link(routed=True)).start_node(seeds="seed") for name in "ab"]
    await asyncio.sleep(3)
    await a.run(a.node.whisper(b.node.uuid, b"hello"))
    await asyncio.sleep(45)
    packets = world.capture()
    await asyncio.sleep(20)
    pair = {a.host.address, b.host.address}
    between = [packet for _, packet in packets if {packet.source[0], packet.destination[0]} == pair]
    checks = 10
    assert 3 * checks <= sum(one.protocol is TCP and bool(one.data) for one in between) <= 3 * (checks + 1)


@simulated
async def test_a_burst_of_shouts_need_not_wait_for_acknowledgements(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.connections.outgoing.MAX_IN_FLIGHT", 100)
    mesh = Mesh(world, "link")
    sender, receiver = await mesh.add(), await mesh.add()
    await receiver.run(receiver.node.join("all"))
    await mesh.call_each_other()
    await asyncio.sleep(5)

    async def burst():
        return [await sender.node.shout("all", b"news") for _ in range(300)]

    assert await sender.run(burst()) == [1] * 300
