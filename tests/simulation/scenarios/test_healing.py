"""A promise of `docs/liveness.md`: members meet despite faults, and a mesh heals after them."""

import asyncio

import pytest

from covey.security.secret import Secret
from tests.simulation import TCP, UDP, simulated
from tests.simulation.meshes import Mesh, peer_of
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("has_udp", [True, False], ids=["udp", "no udp"])
@pytest.mark.parametrize("relay", [True, False], ids=["relay", "no relay"])
@pytest.mark.parametrize("is_connected", [True, False], ids=["connected", "idle"])
@pytest.mark.parametrize("outage", [0, 1.5])
@simulated
async def test_two_members_that_move_at_once_find_each_other(world, has_udp, relay, is_connected, outage):
    world.drop(lambda packet, _: packet.protocol is UDP and not has_udp)
    mesh = await Mesh(world, "routed", relay=relay).start(3)
    first, second, _ = mesh.members
    if is_connected:
        await mesh.call_each_other()
    with world.cut([first.host, second.host], mesh.seed_hosts):
        first.host.interface.change_address()
        second.host.interface.change_address()
        await asyncio.sleep(outage)
    await asyncio.sleep(10)
    assert not mesh.missing()
    await mesh.call_each_other()
    await asyncio.sleep(8)
    assert peer_of(first, second).path.endswith("direct")


@pytest.mark.parametrize(("layout", "seed_is"), [("nat", "there"), ("routed", "there"), ("routed", "dead")])
@simulated
async def test_a_mesh_heals_after_a_long_outage(world, layout, seed_is):
    mesh = await Mesh(world, layout).start(2)
    if seed_is == "dead":
        mesh.seeds[0].kill()
    world.backbone.loss = 1
    # A lost node may be given up 300 s after its exit, at the next attempt, which can be another 60 s away.
    await asyncio.sleep(400 + 6 * world.random.random())
    world.backbone.loss = 0
    await mesh.heals()
    await mesh.call_each_other()


@simulated
async def test_members_with_short_timeouts_that_only_a_hub_joined_meet_again_after_a_partition(world):
    mesh = Mesh(world, "link", evasive=1, expired=2)
    left, right = world.link(routed=True), world.link(routed=True)
    await mesh.start_seed(world.host("hub", left))
    await mesh.add(world.host("near", left), gossip_connect="hub")
    far = await mesh.add(world.host("far", right), gossip_connect="hub")
    await mesh.heals()
    far.host.interface.loss = 1
    await until(
        lambda: {("near", "far"), ("far", "near")} <= {(one.observer, one.peer) for one in mesh.exits}
    )
    far.host.interface.loss = 0
    await mesh.heals()
    await mesh.call_each_other()


@simulated
async def test_members_with_separate_seeds_that_were_connected_by_hand_heal_after_a_long_outage(world):
    mesh = Mesh(world, "routed", seeds=2)
    for host in mesh.seed_hosts:
        await mesh.start_seed(host)
        await mesh.add(gossip_connect=[host.name])
    left, right = mesh.members
    world.cut(mesh.seed_hosts[0], [right.host, mesh.seed_hosts[1]])
    world.cut(mesh.seed_hosts[1], left.host)
    await asyncio.sleep(3)
    far = peer_of(mesh.seeds[1], right)
    await left.run(left.node.connect(far.endpoint, uuid=far.uuid, public_key=far.public_key))
    await mesh.heals()
    with world.cut(left.host, right.host):
        await asyncio.sleep(380)  # A lost node may be given up after 300 s and one more backoff.
    await mesh.heals()
    await mesh.call_each_other()


@simulated
async def test_vanished_members_do_not_delay_healing_without_a_seed(world):
    """Each cut outlasts the first attempts, after which a peer must take turns with the 25 vanished nodes."""
    mesh = await Mesh(world, "routed").start(26)
    first, second, *others = mesh.members
    for process in (*mesh.seeds, *others):
        process.host.unplug()
        process.kill()
    await asyncio.sleep(100)
    for _ in range(4):
        with world.cut(first.host, second.host):
            await asyncio.sleep(60 + 25 * world.random.random())
        await mesh.heals()


@pytest.mark.usefixtures("own_timeouts_only")
@simulated
async def test_a_member_is_reached_although_its_hello_names_an_old_address(world):
    mesh = await Mesh(world, "link", relay=False).start(1)
    patient = await mesh.add(evasive=8, expired=26)
    await mesh.heals()
    with world.cut(patient.host, mesh.members[0].host):
        await patient.run(patient.node.whisper(mesh.members[0].node.uuid, b""))
        await asyncio.sleep(1)
        patient.host.interface.change_address()
        await asyncio.sleep(5)
    with world.cut(patient.host, mesh.members[0].host, protocol=UDP):
        await until(lambda: mesh.members[0].node._running.connections.table.records, interval=0.1, timeout=15)
    await mesh.heals(within=4)
    await mesh.call_each_other()


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
@simulated
async def test_members_meet_through_the_other_seed_if_one_fails_with_their_queries(world, is_killed):
    mesh = await Mesh(world, "nat", seeds=2).start(0)
    for _ in range(14):
        await mesh.add()
    await asyncio.sleep(0.2)
    (preferred := min(mesh.seeds, key=lambda seed: seed.node.uuid)).stop()
    await asyncio.sleep(1)
    assert mesh.missing()
    if is_killed:
        preferred.kill()
    await mesh.heals(within=5)


@pytest.mark.parametrize("delay", [0.06, 0.09, 0.12, 0.15])
@simulated
async def test_members_meet_although_a_seed_stops_before_it_is_their_peer(world, delay):
    mesh = await Mesh(world, "nat", seeds=2).start(0)
    for _ in range(3):
        await mesh.add()
    await asyncio.sleep(delay)
    min(mesh.seeds, key=lambda seed: seed.node.uuid).stop()
    await mesh.heals()


@simulated
async def test_a_seed_meets_a_member_that_becomes_its_client_while_their_meeting_hangs(world):
    mesh = await Mesh(world, "nat", seeds=2, gossip_connect=["seed0"]).start(1)
    first, second = mesh.seed_hosts
    host = world.host("newcomer", mesh.new_link())
    with world.cut(first, second, protocol=TCP):
        with world.drop(
            lambda packet, to: packet.sender is host and to is second and packet.destination[1] == 5670
        ):
            await mesh.add(host)
            await asyncio.sleep(0.9)
        await asyncio.sleep(1)
    first.reset_connections()
    await mesh.heals(members=[*mesh.seeds, *mesh.members])


@pytest.mark.parametrize(("pause", "is_told"), [(0, True), (5, True), (50, True), (5, False)])
@pytest.mark.usefixtures("own_timeouts_only")
@simulated
async def test_the_first_call_to_a_peer_that_had_dropped_the_caller_works(world, pause, is_told):
    mesh = await Mesh(world, "link").start(1)
    patient = await mesh.add(evasive=8, expired=26)
    await mesh.heals()
    await mesh.call_each_other()
    if not is_told:  # A query without an echo looks like any other ping.
        patient.node._running.connections.membership.dropped_by = lambda _uuid: None
    await asyncio.sleep(1)
    with world.cut(patient.host, mesh.members[0].host):
        await asyncio.sleep(1)
        patient.stop()
        await asyncio.sleep(4)
    await asyncio.sleep(pause)
    patient.resume()
    await asyncio.sleep(4)
    assert await patient.run(patient.node.call("m1", 7)) == 7
    assert [report.observer for report in mesh.exits] == ["m1"]


@simulated
async def test_a_node_that_could_not_receive_finds_a_large_link_again(world):
    mesh = await Mesh(world, "link").start(28)
    await asyncio.sleep(20)
    with world.drop(lambda _, host: host is mesh.members[0].host):
        await asyncio.sleep(15)
    await mesh.heals(within=6)


@simulated
async def test_members_without_relays_meet_again_soon_after_their_path_returns(world):
    mesh = await Mesh(world, "routed", relay=False).start(2)
    with world.cut(*(member.host for member in mesh.members)):
        await asyncio.sleep(400)
    await mesh.heals()
    await mesh.call_each_other()


@pytest.mark.parametrize("secret", [None, Secret(bytes(32))], ids=["open", "secret"])
@pytest.mark.parametrize("has_udp", [True, False])
@simulated
async def test_a_member_behind_nat_meets_the_others_again_after_an_outage(world, secret, has_udp):
    mesh = Mesh(world, "nat", secret=secret)
    await mesh.add(world.host("public", world.backbone))
    *_, private = (await mesh.start(2)).members
    private.host.unplug()
    await asyncio.sleep(30)
    assert len(mesh.exits_among_members()) == 4
    if not has_udp:
        world.cut(private.host, list(world.hosts.values()), protocol=UDP)
    private.host.plug()
    await mesh.heals()
    await mesh.talk()
