"""The tables of `docs/liveness.md` hold in every layout, for idle and for connected members."""

import asyncio
import socket

import pytest

from covey.security.secret import Secret
from tests.simulation import UDP, simulated
from tests.simulation.meshes import Mesh, peer_of

pytestmark = pytest.mark.integration
layouts = pytest.mark.parametrize("layout", ["link", "routed", "nat"])
both_states = pytest.mark.parametrize("connected", [False, True], ids=["idle", "connected"])


async def started(world, layout, connected=False, size=3, **options):
    mesh = await Mesh(world, layout, **options).start(size)
    if connected:
        await mesh.call_each_other()
        await asyncio.sleep(6)
    return mesh


@layouts
@both_states
@simulated
async def test_a_member_that_leaves_exits_at_once(world, layout, connected):
    mesh = await started(world, layout, connected)
    await mesh.members[0].exit()
    await mesh.loses(mesh.members[0], 0.5)
    assert {report.reason for report in mesh.exits} == {"goodbye"}


@layouts
@both_states
@simulated
async def test_a_killed_member_exits_within_seconds(world, layout, connected):
    mesh = await started(world, layout, connected)
    mesh.members[0].kill()
    await mesh.loses(mesh.members[0], 2.5 if layout == "nat" else 2.0)
    assert {report.reason for report in mesh.exits} == {"link lost"}


@layouts
@both_states
@simulated
async def test_a_vanished_member_exits_within_seconds_and_returns(world, layout, connected):
    mesh = await started(world, layout, connected)
    mesh.members[0].host.interface.loss = 1
    await mesh.loses(mesh.members[0], 5.0 if layout == "nat" else 4.0)
    await asyncio.sleep(20)
    mesh.members[0].host.interface.loss = 0
    await mesh.heals()
    await mesh.call_each_other()


@layouts
@both_states
@simulated
async def test_a_stopped_member_is_evasive_and_stays(world, layout, connected):
    mesh = await started(world, layout, connected)
    mesh.members[0].stop()
    await asyncio.sleep(25)
    assert peer_of(mesh.members[1], mesh.members[0]).liveness == "evasive"
    mesh.members[0].resume()
    await mesh.heals()
    await mesh.call_each_other()
    assert not mesh.exits


@both_states
@simulated
async def test_members_that_are_stopped_together_lose_nobody_and_are_not_lost(world, connected):
    mesh = await started(world, "link", connected, size=2)
    await mesh.add(mesh.members[1].host, name="neighbour")
    await mesh.heals()
    for member in mesh.members[1:]:
        member.stop()
    await asyncio.sleep(10)
    for member in mesh.members[1:]:
        member.resume()
    await mesh.heals()
    await mesh.call_each_other()
    assert not mesh.exits


@layouts
@simulated
async def test_members_that_are_starved_of_processor_time_stay(world, layout):
    mesh = await started(world, layout, connected=True)
    for _ in range(20):
        for member in mesh.members:
            member.block(world.random.uniform(0.1, 1.0))
        await asyncio.sleep(1.01)
    await mesh.call_each_other()
    assert not mesh.exits


@layouts
@both_states
@simulated
async def test_outages_of_two_seconds_cause_no_exit(world, layout, connected):
    mesh = await started(world, layout, connected)
    for member in mesh.members:
        member.host.interface.loss = 1
        await asyncio.sleep(2)
        member.host.interface.loss = 0
        await asyncio.sleep(5)
    await mesh.call_each_other()
    assert not mesh.exits


@pytest.mark.parametrize("layout", ["link", "routed"])
@simulated
async def test_a_member_whose_datagrams_are_lost_is_kept_by_a_connection(world, layout):
    mesh = await started(world, layout, relay=False)
    world.drop(lambda packet, host: packet.protocol is UDP and mesh.members[0].host in (host, packet.sender))
    await asyncio.sleep(70)
    await mesh.call_each_other()
    assert not mesh.exits


@layouts
@simulated
async def test_a_goodbye_that_overtakes_the_last_messages_loses_none(world, layout):
    mesh = await started(world, layout, connected=True, size=2)
    sender, receiver = mesh.members
    received = []

    async def read():
        async for event in receiver.node.events():
            received.extend(getattr(event, "frames", ()))

    receiver.run(read())
    world.delay(0.05, lambda packet, _: packet.protocol is not UDP and packet.sender is sender.host)
    await sender.run(sender.node.whisper(receiver.name, b"last"))
    await sender.exit()
    await mesh.loses(sender, 1.5)
    assert (received, mesh.exits[-1].reason) == ([b"last"], "goodbye")


@layouts
@simulated
async def test_short_lived_members_always_say_goodbye(world, layout):
    mesh = await started(world, layout, size=1)
    for number in range(12):
        visitor = await mesh.add()
        await asyncio.sleep(0.004 * 1.7**number)
        await visitor.exit()
    await asyncio.sleep(3)
    assert {report.reason for report in mesh.exits} == {"goodbye"}
    assert all(peer.name == "seed0" for peer in mesh.members[0].node.peers())


@simulated
async def test_a_goodbye_that_is_read_after_a_long_computation_counts_at_once(world):
    mesh = await started(world, "link", connected=True, size=2)
    leaver, observer = mesh.members
    observer.block(40)
    with world.drop(lambda packet, _: packet.protocol is not UDP):
        await leaver.exit()
        await mesh.loses(leaver, 45)


@simulated
async def test_a_member_that_vanishes_right_after_it_accepted_a_probe_exits_within_seconds(world):
    mesh = await started(world, "link", size=2)
    victim = mesh.members[0]

    def vanish(packet):
        if packet.data == b"\xff":
            victim.host.interface.loss = 1

    world.network.taps.append(vanish)
    victim.stop()
    await mesh.loses(victim, 15)


@simulated
async def test_the_members_of_a_vanished_host_expire_but_not_those_of_a_briefly_unplugged_one(world):
    mesh = await started(world, "link", size=2)
    watchers, host = list(mesh.members), world.host("vanishing", mesh.new_link())
    for name in ("known", "connected"):
        await mesh.add(host, name=name)
    await mesh.heals()
    for watcher in watchers:
        await watcher.run(watcher.node.call("connected", 7))
    host.interface.loss = 1
    await asyncio.sleep(1.5)
    host.interface.loss = 0
    await asyncio.sleep(2)
    assert not mesh.exits
    host.interface.loss = 1
    await asyncio.sleep(5)
    for watcher in watchers:
        exits = [(report.peer, report.reason) for report in mesh.exits if report.observer == watcher.name]
        assert sorted(exits) == [("connected", "expired"), ("known", "expired")]


@simulated
async def test_failure_detection_works_with_ten_times_shorter_intervals(world):
    mesh = Mesh(world, "link")
    await mesh.add(evasive=0.15, expired=3)
    victim = await mesh.add()
    await mesh.heals()
    await asyncio.sleep(10)
    assert not mesh.exits
    victim.kill()
    await mesh.loses(victim, 2.0)
    assert mesh.exits[0].reason == "link lost"


@simulated
async def test_replayed_announcements_and_departures_make_no_member_of_a_secret_mesh_evasive(world):
    packets = world.capture()
    mesh = await started(world, "link", secret=Secret.generate())
    await (leaver := mesh.members[-1]).exit()
    await mesh.loses(leaver, 0.5)
    mesh.exits.clear()
    recorded = [packet for _, packet in packets if packet.is_broadcast or packet.is_multicast]
    assert {packet.process for packet in recorded} == set(mesh.members)
    outsider = world.host("outsider", lan := mesh.new_link())
    garbage = [b"", b"ZRE", b"CVY\x01" + bytes(104), bytes(512)]

    def replay():
        with outsider.process().call(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            for data in [packet.data for packet in recorded] * 3 + garbage:
                sock.sendto(data, (f"{lan.subnet}.255", 5670))

    replay()
    await mesh.add()
    replay()
    await asyncio.sleep(10)
    await mesh.call_each_other()
    assert not mesh.suspicions
    assert not mesh.exits
    for member in mesh.running:
        assert len(member.node.peers()) == 2
        assert all(f"//{outsider.address}:" not in peer.endpoint for peer in member.node.peers())
