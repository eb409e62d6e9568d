"""Two promises of `docs/liveness.md`: a dead peer exits in time, and no peer exits while a path to it works."""

import asyncio
import logging

import pytest

import covey
from covey.mesh.config import MEDIA
from covey.security.secret import Secret
from tests.marks import further_seeds_repeat
from tests.simulation import UDP, simulated
from tests.simulation.meshes import LAYOUTS, Mesh, peer_of, reject_between, routed_pair
from tests.waiting import until

pytestmark = pytest.mark.integration
both_states = pytest.mark.parametrize("connected", [False, True], ids=["idle", "connected"])


async def subscribe(mesh, publisher, subscriber):
    """Return the list of numbers that one member receives from another, which publishes two a second."""
    received = []

    async def publish():
        for number in range(1000):
            await publisher.node.publish("numbers", number)
            await asyncio.sleep(0.5)

    async def collect():
        async with subscriber.node.subscribe("numbers") as messages:
            async for message in messages:
                received.append(message.value)  # noqa: PERF401 - it is read meanwhile

    subscriber.run(collect())
    await asyncio.sleep(1)
    publisher.run(publish())
    await asyncio.sleep(6)
    return received


async def keeps_flowing(received):
    count = len(received)
    await asyncio.sleep(2)
    assert len(received) > count
    assert received == list(range(received[0], received[-1] + 1))


@pytest.mark.parametrize(("layout", "connected"), [("routed", False), ("mixed", True), ("sites", True)])
@simulated
async def test_members_use_the_seed_while_their_direct_paths_are_broken(world, layout, connected):
    mesh = await Mesh(world, layout).start(4 if layout == "mixed" else 3)
    if connected:
        await mesh.call_each_other()
    received = await subscribe(mesh, mesh.members[0], mesh.members[2])
    before = [peer_of(mesh.members[0], other).path for other in mesh.members[1:]]
    hosts = [member.host for member in mesh.members]
    with world.cut(hosts, hosts):
        await asyncio.sleep(10)
        await mesh.call_each_other()
        await keeps_flowing(received)
        await asyncio.sleep(60)
        assert peer_of(mesh.members[0], mesh.members[2]).path == "hub/relayed"
    await asyncio.sleep(30)
    await keeps_flowing(received)
    await mesh.call_each_other()
    assert not mesh.exits
    for other, path in zip(mesh.members[1:], before, strict=True):
        assert path not in ("udp/direct", "link/direct") or peer_of(mesh.members[0], other).path.endswith(
            "/direct"
        )


@pytest.mark.parametrize("seed", further_seeds_repeat(range(3)))
@simulated
async def test_datagrams_leave_a_slow_seed_although_a_late_one_moves_them_back(world, seed):
    mesh = await Mesh(world, "routed").start(2)
    first, second = mesh.members
    await mesh.call_each_other()
    world.delay(0.5, lambda packet, _: packet.sender in mesh.seed_hosts)
    with world.cut(first.host, second.host):
        await asyncio.sleep(15)
    await asyncio.sleep(20)
    assert peer_of(first, second).path == peer_of(second, first).path == "udp/direct"


@pytest.mark.parametrize("seed", further_seeds_repeat(range(4)))
@simulated
async def test_datagrams_leave_the_seed_after_each_of_two_cuts(world, seed):
    mesh = await Mesh(world, "routed").start(2)
    first, second = mesh.members
    for _ in range(2):
        with world.cut(first.host, second.host):
            await asyncio.sleep(15)
        await until(lambda: peer_of(first, second).path.startswith("udp"), interval=0.02, timeout=20)
    await asyncio.sleep(20)
    assert peer_of(first, second).path == peer_of(second, first).path == "udp/direct"


@simulated
async def test_topics_follow_a_publisher_that_moves_where_no_udp_passes(world):
    world.drop(lambda packet, _: packet.protocol is UDP)
    mesh = await Mesh(world, "routed", relay=False, expired=60).start(2)
    received = await subscribe(mesh, *mesh.members)
    mesh.members[0].host.interface.change_address()
    await asyncio.sleep(30)
    await keeps_flowing(received)


@simulated
async def test_two_halves_that_reach_only_the_seed_stay_together(world):
    mesh = await Mesh(world, "routed").start(8)  # Not all of them are neighbours on the ring.
    hosts = [member.host for member in mesh.members]
    world.cut(hosts[:4], hosts[4:])
    await asyncio.sleep(20)
    assert not mesh.exits
    assert not mesh.missing()


@pytest.mark.parametrize(("broken", "connected"), [(0, False), (1, False), (0, True)])
@simulated
async def test_members_stay_peers_if_one_of_two_seeds_is_cut_off_from_a_site(world, broken, connected):
    mesh = await Mesh(world, "sites", seeds=2).start(4)
    if connected:
        await mesh.call_each_other()
    world.cut(mesh.seed_hosts[broken], [member.host for member in mesh.members[::2]])
    await asyncio.sleep(10)
    await mesh.call_each_other()
    await asyncio.sleep(20)
    assert not mesh.exits_among_members()


@simulated
async def test_connected_members_take_a_detour_through_their_seed_if_their_direct_path_fails(world):
    mesh = await Mesh(world, "routed").start(3)
    await mesh.call_each_other()
    world.cut(mesh.members[0].host, mesh.members[1].host)
    await asyncio.sleep(30)
    assert not mesh.exits
    await mesh.call_each_other()


@pytest.mark.parametrize(
    ("state", "downtime"),
    [
        ("subscribed", 1),
        ("idle", 14.5),
        ("subscribed", 14.5),
        ("connected", 14.5),
        ("idle", 40),
        ("connected", 40),
    ],
)
@simulated
async def test_relayed_members_outlast_a_restart_of_their_only_seed(world, state, downtime):
    mesh = await Mesh(world, "nat").start(3)
    received = await subscribe(mesh, *mesh.members[:2]) if state == "subscribed" else None
    if state == "connected":
        await mesh.call_each_other()
    mesh.seeds[0].kill()
    await asyncio.sleep(downtime)
    assert len(mesh.exits_among_members()) == (6 if downtime > 15 else 0)
    await mesh.start_seed(mesh.seed_hosts[0])
    await asyncio.sleep(10)
    await mesh.call_each_other()
    if downtime < 15:
        assert not mesh.exits_among_members()
        if received is not None:
            await keeps_flowing(received)


@pytest.mark.parametrize(
    ("restarted", "seed"), [*further_seeds_repeat(("seed", seed) for seed in range(4)), ("gateway", 0)]
)
@simulated
async def test_two_lans_with_one_gateway_each_outlast_a_restart(world, restarted, seed):
    mesh = Mesh(world, "sites")
    await mesh.start_seed(mesh.seed_hosts[0])
    gateways = [await mesh.add(gossip_connect=(), seeds="seed0") for _ in range(2)]
    plain = [await mesh.add(gossip_connect=(), discover=MEDIA) for _ in range(2)]
    await mesh.heals()
    await mesh.call_each_other()
    await asyncio.sleep(8)
    (victim := mesh.seeds[0] if restarted == "seed" else gateways[0]).kill()
    await asyncio.sleep(10)
    if restarted == "seed":
        await mesh.start_seed(victim.host)
    else:
        await mesh.add(victim.host, gossip_connect=(), seeds="seed0", name="again")
    await mesh.heals()
    await mesh.call_each_other()
    names = {member.name for member in plain}
    assert not [report for report in mesh.exits if {report.observer, report.peer} == names]
    assert restarted == "gateway" or not mesh.exits_among_members()


@pytest.mark.parametrize("delay", [0.0, 0.01, 0.03])
@both_states
@simulated
async def test_a_killed_member_exits_in_time_although_its_last_datagram_is_overtaken(world, delay, connected):
    mesh = await Mesh(world, "nat").start(1)
    [seed], [victim] = mesh.seeds, mesh.members
    if connected:
        await seed.run(seed.node.call(victim.name, 7))
    sent = asyncio.Event()

    def is_its_datagram(packet, to):
        if matches := packet.protocol is UDP and packet.sender is victim.host and to is seed.host:
            sent.set()
        return matches

    world.delay(delay, is_its_datagram)
    await sent.wait()
    victim.kill()
    await mesh.loses(victim, 2.5, [seed])


@pytest.mark.parametrize(("layout", "relay"), [("routed", False), ("routed", True), ("nat", True)])
@simulated
async def test_members_that_met_without_udp_use_it_once_it_passes(world, layout, relay):
    with world.drop(lambda packet, _: packet.protocol is UDP):
        mesh = await Mesh(world, layout, relay=relay).start(1)
        await asyncio.sleep(30)
    await asyncio.sleep(10)
    [seed], [member] = mesh.seeds, mesh.members
    assert peer_of(seed, member).path.startswith("udp")
    assert peer_of(member, seed).path.startswith("udp")


@simulated
async def test_a_seed_monitors_a_member_that_was_its_peer_before_it_became_its_client(world):
    mesh = await Mesh(world, "nat", seeds=2, gossip_connect=["seed0"]).start(0)
    host = world.host("newcomer", mesh.new_link())
    late, first = mesh.seeds[1], mesh.seeds[0]
    with world.drop(
        lambda packet, to: packet.sender is host and to is late.host and packet.destination[1] == 5670
    ):
        member = await mesh.add(host)
        await asyncio.sleep(3)
        await late.run(late.node.call(member.name, 7))
        first.kill()
        await asyncio.sleep(5)
    await asyncio.sleep(40)
    mesh.exits.clear()
    host.unplug()
    await mesh.loses(member, 5, [late])


@simulated
async def test_topics_leave_a_stopped_seed_for_another(world):
    mesh = await Mesh(world, "nat", seeds=2).start(2)
    received = await subscribe(mesh, *mesh.members)
    next(seed for seed in mesh.seeds if seed.name == peer_of(*mesh.members[::-1]).relay).stop()
    await asyncio.sleep(8)
    await keeps_flowing(received)


@simulated
async def test_a_pair_that_can_connect_one_way_only_keeps_its_path(world, caplog):
    mesh = await Mesh(world, "routed").start(1)
    await mesh.add(world.host("walled", world.link(firewall=True)))
    await asyncio.sleep(30)
    caplog.set_level(logging.DEBUG, "covey.mesh.peers")
    await asyncio.sleep(30)
    assert not mesh.missing()
    assert "->" not in caplog.text


@simulated
async def test_the_failure_of_a_member_without_udp_is_reported(world):
    world.drop(lambda packet, host: packet.protocol is UDP and "m1" in (host.name, packet.sender.name))
    mesh = await Mesh(world, "nat").start(3)
    await asyncio.sleep(10)
    mesh.members[0].kill()
    await mesh.loses(mesh.members[0], 5.0)


@pytest.mark.parametrize(("layout", "seed"), [("sites", 0), *(("nat", seed) for seed in range(5))])
@simulated
async def test_members_with_the_same_private_address_and_few_ports_do_not_mix_each_other_up(
    world, layout, seed
):
    mesh = Mesh(world, layout, ports="5700-5703")
    await mesh.start(4 if layout == "sites" else 2)
    received = await subscribe(mesh, *mesh.members[:2])
    await mesh.call_each_other()
    await asyncio.sleep(10)
    await keeps_flowing(received)
    assert not mesh.exits


@both_states
@simulated
async def test_a_path_that_fails_in_one_direction_is_replaced_by_the_seed(world, connected):
    mesh = await Mesh(world, "routed").start(2)
    if connected:
        await mesh.call_each_other()
    received = await subscribe(mesh, *mesh.members)
    world.cut(*(member.host for member in mesh.members), one_way=True)
    await asyncio.sleep(10)
    await mesh.call_each_other()
    await keeps_flowing(received)
    await asyncio.sleep(15)
    assert not mesh.exits
    assert not mesh.missing()


@simulated
async def test_loss_causes_no_exit(world):
    mesh = await Mesh(world, "routed").start(5)
    world.backbone.loss = 0.3
    await asyncio.sleep(60)
    world.backbone.loss = 0
    await asyncio.sleep(20)
    assert not mesh.exits
    assert {peer.path for member in mesh.members for peer in member.node.peers()} == {"udp/direct"}


@simulated
async def test_members_outlast_an_orderly_restart_of_their_seed(world):
    mesh = await Mesh(world, "nat").start(2)
    await mesh.call_each_other()
    await mesh.seeds[0].exit()
    await asyncio.sleep(12)
    await mesh.start_seed(mesh.seed_hosts[0])
    await mesh.heals()
    await mesh.call_each_other()
    assert not mesh.exits_among_members()


@pytest.mark.parametrize("seed", range(len(LAYOUTS)))
@pytest.mark.parametrize("rounds", further_seeds_repeat([2, 4], first=1))
@simulated
async def test_random_faults_remove_only_unreachable_peers_and_the_mesh_heals(world, seed, rounds):
    random, layout = world.random, LAYOUTS[seed % len(LAYOUTS)]
    secret = covey.Secret.generate() if random.random() < 0.5 else None
    mesh = await Mesh(world, layout, seeds=random.choice([1, 2]), secret=secret).start(3)
    for _ in range(rounds):
        victim, other = random.sample(mesh.running, 2)
        faults = ["stop", "outage", "kill"] + ["path", "seed"] * bool(mesh.seeds)
        fault, seconds = random.choice(faults), random.uniform(0, 14)
        mesh.exits.clear()
        if fault == "stop":
            victim.stop()
            await asyncio.sleep(seconds)
            victim.resume()
        elif fault == "kill":
            victim.kill()
            await mesh.loses(victim, 2.5)
            await mesh.add(victim.host, name=f"{victim.name}x")
        elif fault == "seed":
            (hub := random.choice(mesh.seeds)).kill()
            await asyncio.sleep(seconds)
            await mesh.start_seed(hub.host)
        else:
            with world.cut(victim.host, other.host if fault == "path" else list(world.hosts.values())):
                await asyncio.sleep(seconds)
        await asyncio.sleep(10)
        assert not mesh.missing()
        await mesh.call_each_other()
        may_exit = victim.name if fault in ("outage", "kill") else None
        assert [
            one for one in mesh.exits_among_members() if may_exit not in (one.observer, one.peer)
        ] == [], fault


@pytest.mark.parametrize("seed", further_seeds_repeat(range(4), first=1))
@pytest.mark.parametrize("distant", ["m2", "seed0"], ids=["peer", "seed of another mesh"])
@both_states
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_rejecting_firewall_causes_no_exit_if_the_lookup_takes_long(world, distant, seed, connected):
    mesh = Mesh(world, "routed")
    world.delay(0.3, lambda packet, host: distant in (host.name, packet.sender.name))
    options = {"mesh": "other"} if distant == "seed0" else {}
    await mesh.seed_hosts[0].start_node(gossip_bind="tcp://*:5670", **options)
    first, second, _ = [await mesh.add() for _ in range(3)]
    await asyncio.sleep(40)
    if connected:
        await mesh.call_each_other()
    reject_between(world, first, second)
    await asyncio.sleep(20)
    assert not mesh.exits


@pytest.mark.parametrize(("firewall", "connected"), [("drops", False), ("drops", True), ("rejects", False)])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_broken_path_moves_to_the_seed_of_another_mesh(world, firewall, connected):
    mesh, first, second = await routed_pair(world, mesh="other")
    if connected:
        await mesh.call_each_other()
    world.cut(first.host, second.host) if firewall == "drops" else reject_between(world, first, second)
    await asyncio.sleep(70)
    await mesh.call_each_other()  # The path through the seed works.
    assert not mesh.exits


@pytest.mark.parametrize("pause", [0.5, 1])
@simulated
async def test_a_busy_newcomer_that_is_back_at_its_seed_is_not_reported(world, pause):
    world.drop(lambda packet, _: packet.protocol is UDP)
    mesh = await Mesh(world, "nat").start(2)
    newcomer = await mesh.add()
    await asyncio.sleep(0.7)
    newcomer.host.reset_connections()
    await asyncio.sleep(pause)
    newcomer.block(8)
    await asyncio.sleep(20)
    assert not mesh.exits


@pytest.mark.parametrize("seed", further_seeds_repeat(range(3), first=1))
@pytest.mark.parametrize("downtime", [3, 8, 13])
@simulated
async def test_a_pair_with_a_broken_path_outlasts_a_restart_of_its_seed(world, downtime, seed):
    mesh, first, second = await routed_pair(world)
    await asyncio.sleep(5)
    world.cut(first.host, second.host)
    await asyncio.sleep(20)
    mesh.seeds[0].kill()
    await asyncio.sleep(downtime)
    await mesh.start_seed(mesh.seed_hosts[0])
    await asyncio.sleep(15)
    assert not mesh.exits_among_members()


@pytest.mark.parametrize(("rtt", "busy"), [(0.1, 0), (0.2, 0), (0.3, 0), (0, 12)])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_slow_answer_through_the_seed_of_another_mesh_causes_no_exit(world, rtt, busy):
    world.delay(rtt / 2, lambda packet, host: "seed0" in (getattr(packet.sender, "name", ""), host.name))
    mesh, first, second = await routed_pair(world, mesh="other")
    await asyncio.sleep(5)
    second.block(busy)
    world.cut(first.host, second.host)
    await asyncio.sleep(25)
    assert not mesh.exits


@pytest.mark.parametrize("secret", [None, Secret(bytes(32))], ids=["open", "secret"])
@simulated
async def test_a_member_behind_nat_keeps_its_public_peers_when_the_only_seed_fails(world, secret):
    mesh = await Mesh(world, "nat", secret=secret).start(2)
    public = await mesh.add(world.host("public", world.backbone))
    await asyncio.sleep(7)
    mesh.seeds[0].kill()
    await asyncio.sleep(40)
    assert sorted((one.observer, one.peer) for one in mesh.exits_among_members()) == [
        ("m1", "m2"),
        ("m2", "m1"),
    ]
    await until(lambda: not mesh.members[0].host.connections, interval=0.1)  # Queries connect briefly.
    await mesh.talk([mesh.members[0], public])
