"""A small mesh announces itself in rounds, which delay neither a new node nor a verdict beyond its promise."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest

import covey
from covey.discovery.beacon.sockets import BeaconSockets
from tests.simulation import UDP, simulated
from tests.simulation.meshes import Mesh
from tests.simulation.world.loop import PROCESS

pytestmark = pytest.mark.integration

SECRET = covey.Secret(bytes(range(32)))


async def mesh_at_rest(world, size=6, *, wifi=False, **options):
    """Return a mesh whose members have started at different phases of a second, with clocks that disagree."""
    mesh = Mesh(world, "link", trust=SECRET, **options)
    for number in range(size):
        host = world.host(f"h{number}", mesh.new_link(), wifi=wifi)
        host.clock_offset = world.random.random()
        await mesh.add(host)
        await asyncio.sleep(0.37)
    await asyncio.sleep(15)
    return mesh


def watch_announcements(world, mesh):
    """Return a list that gets the time and sender of each broadcast, except fillers, that reaches the first member."""
    sent = []

    def record(packet, host):
        is_broadcast = packet.protocol is UDP and packet.destination[1] == 5670
        if is_broadcast and host is mesh.members[0].host and packet.ttl == 64:
            sent.append((world.now, packet.sender))

    world.drop(record)
    return sent


async def next_round(world, mesh):
    """Return the time at which the next round but one begins."""
    sent = watch_announcements(world, mesh)
    await asyncio.sleep(1.5)
    return sent[-1][0] + 2


async def assert_one_round_a_second(world, mesh):
    sent = watch_announcements(world, mesh)
    await asyncio.sleep(5)
    moments = [at for (before, _), (at, _) in pairwise(sent) if at > before + 0.02]
    assert len(moments) in (4, 5)


@pytest.mark.parametrize("size", [2, 10])
@simulated
async def test_a_node_at_rest_reads_broadcasts_once_a_second(world, monkeypatch, size):
    mesh = await mesh_at_rest(world, size)
    reads = Counter()
    read_batch = BeaconSockets._read_batch

    def count_read(sockets, udp):
        reads[sockets] += 1
        return read_batch(sockets, udp)

    monkeypatch.setattr(BeaconSockets, "_read_batch", count_read)
    await assert_one_round_a_second(world, mesh)
    assert max(reads.values()) <= 6


@pytest.mark.parametrize("upset", ["leader leaves", "leader changes", "member joins", "member is blocked"])
@simulated
async def test_the_rounds_form_again(world, upset):
    mesh = await mesh_at_rest(world)
    leader = max(mesh.members[1:], key=lambda member: member.node.uuid)
    await asyncio.sleep(await next_round(world, mesh) + 0.4 - world.now)
    if upset == "leader leaves":
        await leader.exit()
    elif upset == "leader changes":
        await leader.enter(leader.node.serve("further", lambda _: None))
    elif upset == "member joins":
        await mesh.add()
    else:
        leader.block(1.3)
    await asyncio.sleep(12)
    await assert_one_round_a_second(world, mesh)


@pytest.mark.parametrize("phase", [-0.029, -0.001, 0.001, 0.5])
@simulated
async def test_a_new_node_meets_a_mesh_at_rest_within_50_ms(world, phase):
    mesh = await mesh_at_rest(world)
    await asyncio.sleep(await next_round(world, mesh) + phase - world.now)
    started_at = world.now
    newcomer = await world.host("newcomer", mesh.new_link()).start_node(trust=SECRET)
    await newcomer.run(newcomer.node.wait_for_peers(6))
    assert world.now - started_at < 0.05


@simulated
async def test_a_program_that_blocks_its_loop_does_not_pause_its_reading(world, monkeypatch):
    """A pause would last for a whole job, so a worker makes none even if it is in time for every other round."""
    mesh = await mesh_at_rest(world, 2)
    worker, other = mesh.members
    await asyncio.sleep(await next_round(world, mesh) - 0.2 - world.now)
    pausing = set()
    pause_broadcasts = BeaconSockets.pause_broadcasts

    def record_pause(sockets, seconds):
        pausing.add(PROCESS.get())
        pause_broadcasts(sockets, seconds)

    monkeypatch.setattr(BeaconSockets, "pause_broadcasts", record_pause)
    for _ in range(5):
        worker.block(0.5)
        await asyncio.sleep(2)
    assert pausing == {other}
    await asyncio.sleep(6)
    assert pausing == {other, worker}


@pytest.mark.parametrize("phase", [-0.029, 0.005])
@pytest.mark.parametrize(
    ("fault", "wifi", "within"),
    [("kill", False, 2), ("kill", True, 2), ("cable", False, 4), ("cable", True, 10.1)],
)
@simulated
async def test_a_failure_right_after_an_announcement_is_noticed_in_time(world, fault, wifi, within, phase):
    """On Wi-Fi, the verdict is the first step of the failure detector after ten seconds of silence."""
    mesh = await mesh_at_rest(world, wifi=wifi)
    victim = mesh.members[-1]
    await asyncio.sleep(await next_round(world, mesh) + phase - world.now)
    if fault == "kill":
        victim.kill()
    else:
        world.drop(lambda packet, host: victim.host in (packet.sender, host))
    await mesh.loses(victim, within)


@pytest.mark.parametrize("wifi", [False, True])
@simulated
async def test_a_link_that_loses_or_delays_broadcasts_loses_no_member_and_carries_few_more(world, wifi):
    mesh = await mesh_at_rest(world, wifi=wifi)
    await asyncio.sleep(await next_round(world, mesh) - 0.04 - world.now)
    with world.drop(lambda packet, host: mesh.members[-1].host in (packet.sender, host)):
        await asyncio.sleep(2)
    link = mesh.new_link()
    link.loss = 0.3
    link.jitter = 0.1 * wifi
    packets = world.capture()
    await asyncio.sleep(60)
    assert mesh.exits == []
    multicasts = [one for _, one in packets if one.protocol is UDP and one.destination[0].startswith("239.")]
    assert 6 * 29 <= len(multicasts) <= 6 * 34
