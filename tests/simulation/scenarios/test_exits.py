"""The promises of `docs/liveness.md` for a peer that has failed: it exits in time, and leaves nothing behind."""

import asyncio
import logging
import time

import pytest

import covey
from covey.discovery.sighting import Sighting
from tests.marks import further_seeds_repeat
from tests.simulation import TCP, UDP, simulated
from tests.simulation.meshes import Mesh, is_syn, peer_of, reject_between, routed_pair
from tests.waiting import until

pytestmark = pytest.mark.integration
both_states = pytest.mark.parametrize("connected", [False, True], ids=["idle", "connected"])


def lists(observer, other):
    return any(peer.uuid == other.node.uuid for peer in observer.node.peers())


async def time_to_exit(mesh, victim):
    start = mesh.world.now
    await until(lambda: not any(lists(one, victim) for one in mesh.running), interval=0.1, timeout=200)
    return round(mesh.world.now - start, 1)


# -- a dead peer exits in time


@pytest.mark.parametrize("stall", [0, 1, 12])
@pytest.mark.parametrize("options", [{}, {"mesh": "other"}], ids=["own seed", "seed of another mesh"])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_stopped_peer_behind_a_rejecting_firewall_exits_once_it_is_killed(world, stall, options):
    mesh, observer, victim = await routed_pair(world, **options)
    victim.stop()
    reject_between(world, observer, victim)
    await asyncio.sleep(15)
    mesh.seeds[0].stop()
    await asyncio.sleep(stall)
    mesh.seeds[0].resume()
    await asyncio.sleep(8)
    assert not mesh.exits
    victim.kill()
    await mesh.loses(victim, 2)


@pytest.mark.parametrize("seed_is", ["stopped", "out of reach"])
@simulated
async def test_a_killed_peer_exits_in_time_although_the_seed_does_not_answer(world, seed_is):
    mesh = await Mesh(world, "routed").start(3)
    await mesh.call_each_other()
    if seed_is == "stopped":
        mesh.seeds[0].stop()
    else:
        world.cut(mesh.members[0].host, mesh.seed_hosts)
    await asyncio.sleep(30)
    mesh.members[2].kill()
    await mesh.loses(mesh.members[2], 2.0)


@simulated
async def test_the_paths_of_a_distant_member_become_direct(world):
    mesh = await Mesh(world, "routed").start(3)
    far = world.host("far", mesh.new_link())
    world.delay(0.35, lambda packet, host: far in (host, packet.sender))
    distant = await mesh.add(far)
    await asyncio.sleep(45)
    assert [peer.path for peer in distant.node.peers()] == ["udp/direct"] * 4


@simulated
async def test_the_centre_of_a_star_notices_each_failure(world):
    devices = []
    world.cut(devices, devices)
    mesh = Mesh(world, "routed", relay=False)
    await mesh.start_seed(mesh.seed_hosts[0])
    for number in range(12):
        devices.append(world.host(f"device{number}", world.link(routed=True)))
        await mesh.add(devices[-1])
    await asyncio.sleep(6)
    for victim in mesh.members[:6]:
        mesh.exits.clear()
        victim.host.interface.loss = 1
        await mesh.loses(victim, 4.2, mesh.seeds)


@pytest.mark.parametrize("layout", ["link", "routed"])
@pytest.mark.parametrize("rtt", [0.7, 1.2])
@simulated
async def test_timeouts_follow_the_round_trip_time_of_each_peer(world, layout, rtt):
    mesh = await Mesh(world, layout).start(2)
    near, far = mesh.members[0], world.host("far", mesh.new_link())
    world.delay(rtt / 2, lambda packet, host: far in (host, packet.sender))
    distant = await mesh.add(far)
    await mesh.heals(within=12)
    await asyncio.sleep(3)
    distant.block(15)
    await asyncio.sleep(25)
    # If the distant member heard a later packet, its slow indirect ack would restart the probes.
    record = mesh.members[1].node._running.connections.table.records[near.node.uuid]
    while time.monotonic() > record.health.heard_at + 0.01:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    near.host.interface.loss = 1
    await mesh.loses(near, 4.0, [mesh.members[1]])
    assert "far" not in [report.peer for report in mesh.exits]


@pytest.mark.parametrize("victim", [0, -1], ids=["near", "distant"])
@simulated
async def test_distant_members_are_not_taken_for_an_overload(world, victim):
    mesh = await Mesh(world, "nat").start(2)
    far = [world.host(f"far{number}", mesh.new_link()) for number in range(3)]
    world.delay(0.17, lambda packet, host: host in far or packet.sender in far)
    for host in far:
        await mesh.add(host)
    await asyncio.sleep(25)
    mesh.members[victim].host.interface.loss = 1
    await mesh.loses(mesh.members[victim], 4.3, mesh.seeds)


@pytest.mark.parametrize("rtt", [0.15, 0.3, 0.38])
@simulated
async def test_a_distant_peer_that_is_killed_right_after_it_was_heard_exits_in_time(world, rtt):
    mesh = Mesh(world, "routed")
    seed_host = mesh.seed_hosts[0]
    link = mesh.new_link()
    near = world.host("near", link)
    far = world.host("far", link)
    world.delay(rtt / 2, lambda packet, host: far in (host, packet.sender))
    # Without datagrams, the seed reports nothing that would shorten the observer's own checks.
    world.drop(lambda packet, host: packet.protocol is UDP and seed_host in (host, packet.sender))
    await mesh.start_seed(seed_host)
    victim = await mesh.add(near)
    observer = await mesh.add(far)
    await mesh.heals()
    await asyncio.sleep(10)
    packets = world.capture()
    await until(lambda: any(one.sender is near and one.protocol is UDP for _, one in packets), interval=0.01)
    victim.kill()
    # The first ping waits one round trip for its reply, and asking the seed about the closed port takes two.
    await mesh.loses(victim, 2 + 3 * rtt, [observer])


@simulated
async def test_timeouts_shrink_again_once_a_path_is_no_longer_slow(world):
    mesh = await Mesh(world, "link").start(7)  # Not all of them are neighbours, which ping each other anyway.
    host = world.host("roaming", mesh.new_link())
    with world.delay(1.0, lambda packet, receiver: host in (receiver, packet.sender)):
        roaming = await mesh.add(host)
        await asyncio.sleep(110)
    await asyncio.sleep(40)
    host.interface.loss = 1
    await mesh.loses(roaming, 4.2)


@pytest.mark.parametrize("layout", ["link", "routed"])
@simulated
async def test_a_busy_peer_is_kept_on_a_path_that_has_become_slow(world, layout):
    mesh = await Mesh(world, layout).start(2)
    busy = mesh.members[0]
    world.delay(0.6, lambda packet, host: busy.host in (host, packet.sender))
    await asyncio.sleep(5)
    busy.block(15)
    await asyncio.sleep(25)
    assert not mesh.exits


@pytest.mark.parametrize("layout", ["link", "routed", "firewall", "nat"])
@pytest.mark.parametrize("heir", ["same mesh", "another mesh"])
@both_states
@simulated
async def test_a_killed_peer_exits_although_another_node_takes_its_port(world, layout, heir, connected):
    mesh = await Mesh(world, layout).start(2)
    observer, victim = mesh.members
    if connected:
        await mesh.call_each_other()
    port = int(victim.call(lambda: victim.node.endpoint).rpartition(":")[2])
    victim.kill()
    options = {
        "name": "heir",
        "ports": f"{port}-{port + 1}",
        **({"mesh": "other"} if heir != "same mesh" else {}),
    }
    successor = await mesh.add(victim.host, **options)
    assert successor.call(lambda: successor.node.endpoint).endswith(f":{port}")
    await mesh.loses(victim, 3.0, [observer, *mesh.seeds])
    if heir == "same mesh":
        await mesh.call_each_other()


@simulated
async def test_a_tuple_that_is_repeated_does_not_revive_a_vanished_peer(world):
    mesh = await Mesh(world, "routed").start(2)
    observer, victim = mesh.members
    await mesh.call_each_other()
    sighting = Sighting(victim.node.uuid, "gossip", peer_of(observer, victim).endpoint)
    victim.host.unplug()
    for _ in range(4):
        await asyncio.sleep(1)
        observer.call(observer.node._running.sighted, sighting)
    await mesh.loses(victim, 0)


@pytest.mark.parametrize("is_replaced", [False, True], ids=["stopped", "replaced"])
@simulated
async def test_a_hub_port_that_accepts_keeps_a_stopped_peer_but_not_a_replaced_one(world, is_replaced):
    mesh = await Mesh(world, "routed").start(0)
    observer, victim = [await mesh.add(gossip_connect=[], seeds=["seed0"]) for _ in range(2)]
    with world.drop(lambda packet, _: packet.sender is observer.host and is_syn(packet, but_to=5670)):
        await mesh.call_each_other()
        for _ in range(4):  # The heir is then not among the hubs that the observer tries.
            await mesh.add(gossip_connect=[], seeds=["seed0"])
        await mesh.heals()
    assert peer_of(observer, victim).path == "udp/dial-back"
    if is_replaced:
        observer.stop()
        await asyncio.sleep(70)  # The seed drops the observer, and so reports nothing to it.
        victim.kill()
        await mesh.add(victim.host, gossip_connect=[], seeds=["seed0"])
        await asyncio.sleep(10)
        observer.resume()
    else:
        victim.stop()
    await asyncio.sleep(12)
    assert any(peer.uuid == victim.node.uuid for peer in observer.node.peers()) != is_replaced


@pytest.mark.parametrize(("size", "has_udp"), [(3, True), (3, False)])
@simulated
async def test_a_member_that_dies_before_it_is_the_seeds_peer_exits_in_time(world, size, has_udp):
    world.drop(lambda packet, _: packet.protocol is UDP and not has_udp)
    mesh = await Mesh(world, "nat").start(size)
    victim = await mesh.add()
    await asyncio.sleep(0.3 if has_udp else 0.7)
    victim.kill()
    await asyncio.sleep(1)
    assert 1 + await time_to_exit(mesh, victim) <= 5


@simulated
async def test_a_member_that_dies_right_after_healing_exits_in_time(world):
    world.drop(lambda packet, _: packet.protocol is UDP)
    mesh = await Mesh(world, "nat").start(3)
    with world.cut([member.host for member in mesh.members], mesh.seed_hosts):
        await asyncio.sleep(30)
    await mesh.heals()
    victim = min(mesh.members, key=lambda member: lists(mesh.seeds[0], member))
    victim.kill()
    assert await time_to_exit(mesh, victim) <= 5


@pytest.mark.parametrize("options", [{}, {"mesh": "other"}], ids=["own", "foreign"])
@pytest.mark.parametrize("then", ["peer is killed", "seed returns"])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_the_port_counts_again_once_a_firewall_stops_rejecting(world, monkeypatch, options, then):
    mesh, observer, victim = await routed_pair(world, **options)
    victim.stop()
    drop, lifted_at = world.drop, world.now + 10
    monkeypatch.setattr(world, "drop", lambda rule: drop(lambda *both: world.now < lifted_at and rule(*both)))
    reject_between(world, observer, victim)
    await asyncio.sleep(15)
    mesh.seeds[0].kill()
    await asyncio.sleep(3)
    if then == "peer is killed":
        victim.kill()
        assert await time_to_exit(mesh, victim) <= 2.5
    else:
        await mesh.start_seed(mesh.seed_hosts[0], **options)
        await asyncio.sleep(10)
        assert not mesh.exits_among_members()


@pytest.mark.parametrize("seed", range(2))
@simulated
async def test_a_kill_right_after_healing_is_noticed_in_the_usual_time(world, seed):
    mesh = await Mesh(world, "nat").start(0)
    public = [(await mesh.add(world.host(f"public{n}", world.backbone))).host for n in range(8)]
    victim = await mesh.add()
    await asyncio.sleep(10)
    with world.cut(victim.host, mesh.seed_hosts + public):
        await asyncio.sleep(20 + seed)
    await mesh.heals(members=mesh.seeds + mesh.members)
    await asyncio.sleep(2)
    victim.kill()
    assert await time_to_exit(mesh, victim) <= 2.5


@simulated
async def test_a_late_message_through_the_seed_does_not_revive_a_peer_there(world):
    mesh = await Mesh(world, "nat").start(2)
    witness, victim = mesh.members
    await mesh.call_each_other()
    await victim.run(victim.node.whisper("seed0", b"connect"))
    await asyncio.sleep(2)
    with world.delay(0.9, lambda packet, host: packet.protocol is TCP and host is witness.host):
        await victim.run(victim.node.whisper(witness.name, b"last"))
        await asyncio.sleep(0.1)
    victim.kill()
    await mesh.loses(victim, 2.0, mesh.seeds)


# -- nothing is left behind


@pytest.mark.parametrize("layout", ["link", "routed", "nat"])
@simulated
async def test_departed_publishers_leave_nothing_behind(world, layout):
    mesh = await Mesh(world, layout).start(1)
    (observer,) = mesh.members
    await observer.enter(observer.call(observer.node.subscribe, "tick"))
    host, membership = world.host("visitor", mesh.new_link()), observer.node._running.connections.membership

    async def visit(count):
        for number in range(count):
            visitor = await mesh.add(host)
            await visitor.run(visitor.node.wait_subscribed("tick", timeout=20))
            await visitor.run(visitor.node.publish("tick", 1))
            await visitor.exit() if number % 2 else visitor.kill()
        await asyncio.sleep(400)
        return (
            len(observer.sockets),
            sum(len(list(kind)) for kind in vars(membership.finder.retries).values()),
            len(membership.table.records),
        )

    assert await visit(2) == await visit(6)
    assert not [task for task in world.loop.tasks if "relayed" in task.get_name()]


# -- explicit timeouts


@pytest.mark.parametrize(("layout", "connected"), [("link", True), ("routed", False), ("nat", True)])
@simulated
async def test_explicit_timeouts_let_a_member_roam(world, layout, connected):
    mesh = await Mesh(world, layout, evasive=10, expired=40).start(3)
    robot = mesh.members[0]
    if connected:
        await mesh.call_each_other()
    for outage, suspected in ((7, False), (30, True)):
        robot.host.interface.loss = 1
        await asyncio.sleep(outage)
        assert any(report.peer == robot.name for report in mesh.suspicions) == suspected
        robot.host.interface.loss = 0
        await asyncio.sleep(10)
        await mesh.call_each_other()
        assert not mesh.exits
        mesh.suspicions.clear()
    robot.host.interface.loss = 1
    await asyncio.sleep(36)
    assert not mesh.exits
    await mesh.loses(robot, 7)


@simulated
async def test_a_killed_peer_exits_at_once_whatever_the_timeouts(world):
    mesh = await Mesh(world, "link", evasive=60, expired=120).start(2)
    mesh.members[0].kill()
    await mesh.loses(mesh.members[0], 2.0)


@simulated
async def test_a_killed_public_peer_exits_at_once_behind_nat_whatever_the_timeouts(world):
    mesh = await Mesh(world, "nat", evasive=10, expired=40).start(1)
    public = await mesh.add(world.host("public", world.backbone))
    await asyncio.sleep(20)
    public.kill()
    await mesh.loses(public, 2.5)


@simulated
async def test_a_seed_keeps_to_explicit_timeouts_for_a_member_behind_nat(world):
    mesh = await Mesh(world, "nat", evasive=10, expired=30).start(1)
    mesh.members[0].host.unplug()
    await asyncio.sleep(12)
    assert "seed0" in [report.observer for report in mesh.suspicions]
    await mesh.loses(mesh.members[0], 20, mesh.seeds)


@simulated
async def test_the_debug_log_says_why_a_peer_exited_and_when_it_is_tried_again(world, caplog):
    mesh = await Mesh(world, "routed").start(2)
    caplog.set_level(logging.DEBUG, "covey.mesh.peers")
    mesh.members[0].host.interface.loss = 1
    await asyncio.sleep(8)
    for text in (
        "(m1) exits, expired: ",
        "(stage port silent, path udp/direct",
        "datagrams udp -> none",
        "(m1) will be tried again in 2 s",
        "attempt 1 to find it again; the next in 2 s",
    ):
        assert text in caplog.text


@simulated
async def test_a_goodbye_through_the_seed_outlasts_a_retransmission(world):
    mesh = await Mesh(world, "nat").start(2)
    leaver = mesh.members[1]
    with world.cut(leaver.host, mesh.seed_hosts):
        leaving = asyncio.create_task(leaver.exit())
        await asyncio.sleep(0.3)
    await leaving
    await asyncio.sleep(1)
    assert [report.reason for report in mesh.exits_among_members()] == ["goodbye"]


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_goodbye_counts_although_it_is_retransmitted_after_the_port_has_closed(world):
    mesh = await Mesh(world, "link").start(2)
    leaver = mesh.members[1]
    await mesh.call_each_other()
    await asyncio.sleep(3)

    def is_lost(packet, _):
        is_goodbye = packet.protocol is TCP and b"\xaa\xa1\x0a" in packet.data
        return packet.sender is leaver.host and (packet.protocol is UDP or is_goodbye)

    with world.drop(is_lost):
        leaving = asyncio.create_task(leaver.exit())
        await until(lambda: mesh.suspicions, interval=0.01)
        await asyncio.sleep(0.5)
    await leaving
    await asyncio.sleep(2)
    assert [report.reason for report in mesh.exits_among_members()] == ["goodbye"]


@pytest.mark.parametrize("seed", further_seeds_repeat(range(4)))
@simulated
async def test_a_stopped_peer_is_kept_if_the_seed_reports_it_only_after_it_became_evasive(world, seed):
    mesh = await Mesh(world, "nat").start(1)
    observer, host = mesh.members[0], world.host("distant", world.backbone)
    world.cut(observer.host, host, protocol=UDP)
    world.delay(0.3, lambda packet, to: host in (packet.sender, to))
    victim = await mesh.add(host)
    await asyncio.sleep(30 + world.random.random())
    victim.stop()
    await asyncio.sleep(45)
    assert not mesh.exits


@simulated
async def test_leaving_does_not_wait_for_a_stopped_second_seed(world):
    mesh = await Mesh(world, "nat", seeds=2).start(2)
    mesh.seeds[0].stop()
    await asyncio.sleep(4)
    start = world.now
    await mesh.members[0].exit()
    assert world.now - start < 0.3
    await asyncio.sleep(1)
    assert [report.reason for report in mesh.exits_among_members()] == ["goodbye"]


@simulated
async def test_a_seed_reports_a_member_whose_heir_it_meets_first(world):
    mesh = await Mesh(world, "nat").start(1)
    observer, host = mesh.members[0], world.host("public", world.backbone)
    world.cut(observer.host, host, protocol=UDP)
    victim = await mesh.add(host, ports="26700-26701")
    await asyncio.sleep(10)
    with world.delay(0.2, lambda packet, _: packet.protocol is TCP and packet.sender is host):
        victim.kill()
        await mesh.add(host, name="heir", ports="26700-26701")
        await mesh.loses(victim, 2.5, [observer])
    assert mesh.exits[0].reason == "replaced"


@pytest.mark.parametrize("port_name", ["port", "topics_port"])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_connection_is_closed_if_its_peer_vanishes_with_the_end_of_the_handshake(world, port_name):
    observer, victim = (await Mesh(world, "link").start(2)).members
    port = getattr(observer.node._running.ports, port_name)
    # Unacknowledged data suspends keepalive.
    world.drop(
        lambda packet, _: (
            packet.sender is observer.host and packet.source[1] == port and b"READY" in packet.data
        )
    )

    async def connect():
        await victim.node.whisper(observer.name, b"connect")
        await victim.node.subscribe("news").__aenter__()

    await observer.run(observer.node.publish("news", b"connect"))
    await victim.run(connect())
    await asyncio.sleep(0.5)
    victim.host.unplug()
    address = observer.host.address, port
    assert any(local == address for local, _ in observer.host.connections)
    await asyncio.sleep(90)
    assert not any(local == address for local, _ in observer.host.connections)


@pytest.mark.parametrize("silence", [0.1, 0.9, 1.02, 1.3])
@simulated
async def test_a_moved_peer_stays_although_the_new_owner_of_its_address_refuses(world, silence):
    lan = world.link()
    sender, mover = [await world.host(name, lan).start_node() for name in ("sender", "mover")]
    heir, address = world.host("heir", lan), mover.host.address
    await asyncio.sleep(2)
    await sender.run(sender.node.whisper(mover.node.uuid, b"connects"))
    await asyncio.sleep(2)
    record = sender.node._running.connections.table.records[mover.node.uuid]
    await until(lambda: world.loop.now < record.health.heard_at + 0.01, interval=0.005)
    with world.drop(lambda packet, _: packet.sender is mover.host):  # Its next announcement is late or lost.
        await asyncio.sleep(silence)
    mover.host.interface.change_address()
    heir.interface.change_address(address)
    await sender.run(sender.node.whisper(mover.node.uuid, b"is refused"))
    await asyncio.sleep(10)
    assert record.is_ready
    assert record.session.is_confirmed


@simulated
async def test_a_newcomer_that_stops_before_its_dial_back_stays_until_it_dies(world):
    await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    observer = await world.host("observer", world.backbone).start_node(seeds="seed")
    await asyncio.sleep(2)
    newcomer = await world.host("newcomer", world.link(nat="cone")).start_node(seeds="seed")
    await until(lambda: lists(newcomer, observer), interval=0.001)
    newcomer.run(newcomer.node.whisper(observer.node.uuid, b"early"))
    records = observer.node._running.connections.table.records
    await until(lambda: any(record.early for record in records.values()), interval=0.0001)
    newcomer.stop()
    await asyncio.sleep(15)
    assert lists(observer, newcomer)
    newcomer.kill()
    await asyncio.sleep(5)
    assert not lists(observer, newcomer)


@simulated
async def test_a_hello_that_has_waited_for_its_connection_states_the_current_address(world):
    lan = world.link()
    observer, mover = [await world.host(name, lan).start_node() for name in ("observer", "mover")]
    await asyncio.sleep(2)
    with world.drop(lambda packet, _: packet.sender is mover.host and packet.protocol is UDP):
        with world.drop(lambda packet, _: packet.sender is mover.host):
            mover.run(mover.node.whisper(observer.node.uuid, b"waits"))
            await asyncio.sleep(1)
            mover.host.interface.change_address()
            await until(lambda: not lists(observer, mover))
        await asyncio.sleep(10)
        assert lists(observer, mover)


@simulated
async def test_members_do_not_look_for_a_node_that_left_before_it_had_queried_them(world, monkeypatch):
    options = {"secret": covey.Secret.generate(), "seeds": "seed"}
    await world.host("seed", world.backbone).start_node(**options)
    await world.host("member", world.link(routed=True)).start_node(**options)
    await asyncio.sleep(5)
    # Queries now wait for their turn, as they do among hundreds of nodes.
    monkeypatch.setattr("covey.discovery.announce.referrals._STAGGER_ABOVE", -2000)
    visitor = await world.host("visitor", world.link(routed=True)).start_node(**options)
    await asyncio.sleep(0.3)
    assert not visitor.node.peers()
    await visitor.exit()
    await asyncio.sleep(0.2)
    packets = world.capture()
    await asyncio.sleep(12)
    assert not [packet for _, packet in packets if packet.destination[0] == visitor.host.address]


# -- slow and full links


@pytest.mark.parametrize("congestion", [0, 12])
@simulated
async def test_a_publisher_stays_while_only_its_topics_arrive_and_exits_in_time_afterwards(world, congestion):
    mesh = await Mesh(world, "link").start(2)
    robot, viewer = mesh.members
    await viewer.enter(viewer.call(viewer.node.subscribe, "camera"))

    async def film():
        while True:
            await robot.node.publish("camera", bytes(1000))
            await asyncio.sleep(0.2)

    robot.run(film())
    await asyncio.sleep(2)
    topics = robot.host.address, robot.node.topics_port
    with world.drop(lambda packet, host: host is viewer.host and packet.source != topics):
        await asyncio.sleep(congestion)
        assert not mesh.exits
        robot.host.crash()
        assert await time_to_exit(mesh, robot) < 4


@simulated
async def test_nodes_that_start_together_on_a_slow_link_do_not_take_it_for_an_overload(world):
    mesh = Mesh(world, "link")
    link = world.link(latency=0.5, jitter=0.005)
    for number in range(18):
        await mesh.add(world.host(f"m{number}", link))
    await asyncio.sleep(8)
    for member in mesh.members:
        peers = member.node._running.connections.table.peers.values()
        assert [record.path.timing.rtt for record in peers] == pytest.approx([1.0] * 17, abs=0.1)
    assert not mesh.suspicions


@simulated
async def test_a_queue_during_a_handshake_does_not_delay_a_later_exit(world):
    lan = world.link()
    watcher, victim = [await world.host(name, lan).start_node() for name in ("watcher", "victim")]
    await asyncio.sleep(10)
    with world.delay(0.19, lambda *_: True):
        subscription = watcher.call(watcher.node.subscribe, "t")
        await watcher.enter(watcher.call(subscription.on_message, lambda _: None))
        await victim.run(victim.node.publish("t", 1))
        await asyncio.sleep(4)
    await asyncio.sleep(20.4)
    victim.host.unplug()
    await asyncio.sleep(3.6)
    assert not watcher.node.peers()


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_retransmission_does_not_revive_a_peer_whose_port_is_closed(world):
    mesh = await Mesh(world, "link").start(2)
    observer, victim = mesh.members
    await mesh.call_each_other()
    await asyncio.sleep(3)

    with world.drop(lambda packet, _: b"last whisper" in packet.data):
        await victim.run(victim.node.whisper(observer.node.uuid, b"last whisper"))
        await asyncio.sleep(0.01)
        victim.kill()
        await asyncio.sleep(1)
    await mesh.loses(victim, 1)


@simulated
async def test_a_witness_without_udp_keeps_neighbours_that_hear_each_other_only_one_way(world):
    mesh = Mesh(world, "routed")
    [server] = mesh.seed_hosts
    world.drop(lambda packet, to: packet.protocol is UDP and server in (packet.sender, to))
    await mesh.start_seed(server)
    link = mesh.new_link()
    first, second = [await mesh.add(world.host(name, link)) for name in ("first", "second")]
    await asyncio.sleep(10)

    with world.cut(first.host, second.host, one_way=True):
        await asyncio.sleep(20)
    assert not mesh.exits


@pytest.mark.parametrize("relay", [False, True])
@simulated
async def test_a_goodbye_without_udp_waits_for_a_slow_reconnection(world, relay):
    world.drop(lambda packet, _: packet.protocol is UDP)
    mesh = await Mesh(world, "routed", relay=relay).start(1)
    leaver = await mesh.add(world.host("far", world.link(routed=True, latency=1.0)))
    await asyncio.sleep(60)

    leaver.host.reset_connections()
    await asyncio.sleep(0.1)
    await leaver.exit()
    await asyncio.sleep(30)
    assert [report.reason for report in mesh.exits_among_members()] == ["goodbye"]
