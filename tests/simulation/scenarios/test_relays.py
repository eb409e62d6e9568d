"""Members that cannot connect to each other depend on a seed, also to learn of failures.

The layouts are those of `tests/lan/behind_nat.py`. Nodes have `seeds=` and the default discovery, as in the manual.
"""

import asyncio

import pytest

from covey.mesh.config import MEDIA
from covey.mesh.events import Whisper
from covey.security.secret import Secret
from tests.simulation import TCP, UDP, simulated
from tests.simulation.meshes import SEED, behind_nat, meet, names, new_mesh, peer_of, two_sites
from tests.waiting import event_of, until

pytestmark = pytest.mark.integration
open_and_secret = pytest.mark.parametrize("secret", [None, Secret(bytes(32))], ids=["open", "secret"])


def one_link(world):
    link = world.link()
    return [world.host(name, link) for name in ("server", "one", "other")]


def isolated_clients(world):
    server, one, other = one_link(world)
    world.cut(one, other)
    return server, one, other


def only_the_seed_port(world):
    server, one, other = one_link(world)
    server.enable_firewall([(TCP, 5670)])
    one.enable_firewall()
    other.enable_firewall()
    return server, one, other


async def whisper(sender, receiver):
    events = receiver.call(receiver.node.events)
    await sender.run(sender.node.whisper(receiver.node.uuid, b"hello"))
    event = await receiver.run(event_of(events, Whisper))
    assert (event.peer.uuid, event.data) == (sender.node.uuid, b"hello")


async def talk(mesh):
    """Assert that whispers, calls and topics work between all running members."""
    for sender in mesh.running:
        for receiver in mesh.running:
            if sender is not receiver:
                await whisper(sender, receiver)
    await mesh.talk()


@pytest.mark.parametrize("relay", [True, False], ids=["allowed", "forbidden"])
@simulated
async def test_members_behind_nat_meet_unless_they_forbid_relaying(world, relay):
    server, *hosts = two_sites(world)
    mesh = await meet(world, server)
    one, other = [await mesh.add(host, seeds=server.address, relay=relay) for host in hosts]
    await asyncio.sleep(30)
    assert names(one) == (["other", "server"] if relay else ["server"])
    assert names(other) == (["one", "server"] if relay else ["server"])
    assert not mesh.exits


@open_and_secret
@simulated
async def test_a_direct_connection_is_used_as_soon_as_it_works(world, secret):
    server, *hosts = one_link(world)
    with world.cut(*hosts):
        mesh = await meet(world, server, *hosts, secret=secret)
        seed, one, other = mesh.members
        assert peer_of(one, other).relay == "server"
    await talk(mesh)
    server.interface.loss = 1
    await mesh.loses(seed, 4.0)
    await whisper(one, other)


@open_and_secret
@simulated
async def test_members_stop_using_the_seed_when_a_router_lets_them_through(world, secret):
    server, *hosts = one_link(world)
    world.drop(lambda packet, _: packet.protocol is UDP and packet.destination[1] == 5670)  # no beacons
    with world.cut(*hosts):
        mesh = await meet(world, server, *hosts, secret=secret)
        seed, one, other = mesh.members
        assert peer_of(one, other).relay == "server"
    await until(lambda: not any(peer.relay for peer in (*one.node.peers(), *other.node.peers())), timeout=10)
    seed.kill()
    await talk(mesh)
    assert {report.peer for report in mesh.exits} <= {"server"}


@pytest.mark.parametrize("layout", [two_sites, isolated_clients, only_the_seed_port])
@pytest.mark.parametrize("fault", ["killed", "vanished"])
@pytest.mark.parametrize("pause", [0, 10], ids=["just met", "settled"])
@simulated
async def test_a_seed_reports_a_failure_to_members_that_have_no_connection(world, layout, fault, pause):
    mesh = await meet(world, *layout(world))
    victim = mesh.members[2]
    await asyncio.sleep(pause)
    if fault == "killed":
        victim.kill()
        await mesh.loses(victim, 2.55)  # The manual's 2.5 s, and two round trips.
        assert {report.reason for report in mesh.exits} == {"link lost"}
    else:
        victim.host.interface.loss = 1
        await mesh.loses(victim, 5.0)


@open_and_secret
@simulated
async def test_a_second_seed_takes_over_the_members_of_one_that_has_failed(world, secret):
    servers = [world.host(name, world.backbone) for name in ("server", "spare")]
    mesh = new_mesh(world, secret=secret)
    addresses = [server.address for server in servers]
    *seeds, observer, victim = [
        await mesh.add(host, seeds=addresses) for host in (*servers, *behind_nat(world))
    ]
    await mesh.heals()
    (used,) = [seed for seed in seeds if seed.name == peer_of(observer, victim).relay]
    (spare,) = [seed for seed in seeds if seed is not used]
    used.kill()
    await mesh.loses(used, 2.5)
    await victim.run(victim.node.join("arm"))
    await until(lambda: "arm" in peer_of(observer, victim).groups, timeout=5)
    mesh.exits.clear()
    victim.host.interface.loss = 1
    await mesh.loses(victim, 5.0)
    assert [(peer.name, peer.liveness) for peer in observer.node.peers()] == [(spare.name, "alive")]


@simulated
async def test_a_stopped_member_behind_nat_is_kept_and_a_vanished_one_is_removed(world):
    mesh = await meet(world, *two_sites(world))
    *observers, victim = mesh.members
    victim.stop()
    await asyncio.sleep(25)
    assert [peer_of(observer, victim).liveness for observer in observers] == ["evasive"] * 2
    assert {report.observer for report in mesh.suspicions if report.peer == victim.name} == {"server", "one"}
    victim.resume()
    await mesh.heals()
    assert not mesh.exits
    victim.host.interface.loss = 1
    await mesh.loses(victim, 5.0)


@open_and_secret
@pytest.mark.parametrize("layout", [two_sites, isolated_clients, only_the_seed_port])
@pytest.mark.parametrize(("before", "after"), [(0.5, 5), (5, 0.1), (5, 40)])
@simulated
async def test_a_stopped_member_finds_a_forwarded_goodbye_when_it_resumes(
    world, secret, layout, before, after
):
    mesh = await meet(world, *layout(world), secret=secret)
    _, observer, leaver = mesh.members
    await asyncio.sleep(10)
    observer.stop()
    await asyncio.sleep(before)
    await leaver.exit()
    await asyncio.sleep(after)
    observer.resume()
    await mesh.loses(leaver, 1.0)
    assert {report.reason for report in mesh.exits} == {"goodbye"}


@open_and_secret
@pytest.mark.parametrize("layout", [two_sites, only_the_seed_port])
@pytest.mark.parametrize("delay", [0.001, 0.05])
@pytest.mark.parametrize("evasive", [None, 8, 25])
@simulated
async def test_a_member_that_was_stopped_while_it_reconnected_checks_its_peer(
    world, secret, layout, delay, evasive
):
    """The datagrams that have waited make the dead peer look alive, and no connection is left that could break."""
    mesh = await meet(world, *layout(world), secret=secret, evasive=evasive, expired=evasive and 26)
    _, observer, victim = mesh.members
    await whisper(observer, victim)
    await asyncio.sleep(10)
    victim.host.reset_connections()
    await asyncio.sleep(delay)
    observer.stop()
    await asyncio.sleep(3)
    victim.kill()
    await asyncio.sleep(20)
    observer.resume()
    await mesh.loses(victim, 26 + 2 if evasive else 6)


@simulated
async def test_a_stopped_member_is_kept_while_members_that_it_never_meets_come_and_go(world):
    """What the seed sends it must fit into its receive buffer, which is small here."""
    server, one, other = two_sites(world)
    one.tcp_buffer_size = 24576
    mesh = await meet(world, server, one)
    _, stopped = mesh.members
    await asyncio.sleep(10)
    stopped.stop()
    await asyncio.sleep(4)
    for _ in range(40):
        visitor = await other.start_node(discover=MEDIA, seeds=server.address)
        await asyncio.sleep(0.5)
        await visitor.exit()
    await asyncio.sleep(15)
    assert stopped.name not in {report.peer for report in mesh.exits}


@simulated
async def test_a_stopped_seed_is_kept_although_only_its_seed_port_is_open(world):
    mesh = await meet(world, *only_the_seed_port(world)[:2])
    seed, observer = mesh.members
    seed.stop()
    await asyncio.sleep(25)
    assert [(peer.name, peer.liveness) for peer in observer.node.peers()] == [("server", "evasive")]
    assert {report.peer for report in mesh.suspicions} == {"server"}
    seed.resume()
    await mesh.heals()
    assert not mesh.exits


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_members_monitor_each_other_if_their_seed_belongs_to_another_mesh(world):
    server, *hosts = two_sites(world)
    await server.start_node(mesh="other", gossip_bind=SEED, discover=MEDIA)
    mesh = new_mesh(world)
    observer, victim = [await mesh.add(host, seeds=server.address) for host in hosts]
    await mesh.heals()
    await asyncio.sleep(30)
    assert names(observer) == ["other"]
    # One connection is for gossip, and the others are relayed.
    assert sum(connection.is_established for connection in observer.host.connections.values()) > 1
    victim.kill()
    await mesh.loses(victim, 5.0)


@simulated
async def test_the_caller_of_a_stopped_member_sends_little_into_its_connection_to_the_hub(world):
    mesh = await meet(world, *two_sites(world))
    _, caller, worker = mesh.members
    await mesh.call_each_other([caller, worker])
    worker.stop()
    call = caller.run(caller.node.call(worker.name, 7, timeout=None))
    await asyncio.sleep(70)
    packets = world.capture()
    await asyncio.sleep(60)
    from_hub = [packet for _, packet in packets if packet.protocol is TCP and packet.source[1] == 5670]
    sizes = [len(packet.data) for packet in from_hub if packet.destination[0] == worker.host.address]
    assert 0 < sum(sizes) < 14_000
    worker.resume()
    assert await call == 7


@pytest.mark.parametrize("latency", [0.005, 0.65])
@simulated
async def test_members_without_udp_stay_peers_if_one_is_cut_off_from_the_seed(world, latency):
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    far = world.host("far", world.link(routed=True, latency=latency))
    world.drop(lambda packet, to: packet.protocol is UDP and far in (packet.sender, to))
    near = await world.host("near", world.backbone).start_node(seeds="seed")
    watcher = await far.start_node(seeds="seed")
    await asyncio.sleep(30)
    world.cut(seed.host, near.host)
    for _ in range(400):
        await asyncio.sleep(0.1)
        assert "near" in [peer.name for peer in watcher.node.peers()]
        assert "far" in [peer.name for peer in near.node.peers()]


@simulated
async def test_a_lost_syn_never_makes_the_seed_seem_distant(world):
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    host = world.host("member", world.link(routed=True))
    with world.cut(seed.host, host):
        member = await host.start_node(seeds="seed")
        await asyncio.sleep(0.5)
    table, round_trips = member.node._running.connections.table, []
    for _ in range(1000):
        await asyncio.sleep(0.002)
        round_trips.append(table.detector.host.seed_round_trip())
    assert 0 < max(round_trips) < 0.1
