"""`mesh://` sockets follow what their nodes learn: new addresses, failed networks and deaths."""

import asyncio

import pytest

import covey
from covey.mesh.sockets import SocketNames
from covey.messaging.events import Disconnected
from tests.simulation import TCP, simulated
from tests.simulation.meshes import SEED

pytestmark = pytest.mark.integration

NAME = "mesh://work"
either_end_binds = pytest.mark.parametrize("sender_binds", [False, True])


class End:
    """A socket with its own node. It sends numbers, or collects them."""

    def __init__(self, process, socket):
        self.process = process
        self.host = process.host
        self.socket = socket
        self.events = []
        self.numbers = []
        socket.report_to(self.events.append)

    @classmethod
    async def start(cls, host, kind, *, binds, node=None, **options):
        process = await host.start_node(**node or {})
        socket = await process.enter(process.call(kind, node=process.node, linger=0, **options))
        end = cls(process, socket)
        if kind is covey.Sub:
            process.call(socket.subscribe, b"")
        await process.run(socket.bind(NAME) if binds else socket.connect(NAME))
        return end

    def collect(self):
        async def receive():
            while True:
                frames = await self.socket.recv_multipart()
                self.numbers.append(int(frames[-1]))

        self.process.run(receive())
        return self

    async def send(self, seconds, size=0):
        """Send ten numbers a second, and return them once they have had time to arrive."""

        async def send():
            for _ in range(int(10 * seconds)):
                await self.socket.send(str(len(self.numbers)).encode().ljust(size))
                self.numbers.append(len(self.numbers))
                await asyncio.sleep(0.1)

        first = len(self.numbers)
        await self.process.run(send())
        return self.numbers[first:]

    @property
    def dropped(self):
        return self.process.call(self.socket.statistics).dropped

    @property
    def has_disconnected(self):
        return any(isinstance(event, Disconnected) for event in self.events)


async def pair(hosts, sender_binds, kinds=(covey.Push, covey.Pull), node=None, **options):
    sender = await End.start(hosts[0], kinds[0], binds=sender_binds, node=node, **options)
    receiver = await End.start(hosts[1], kinds[1], binds=not sender_binds, node=node)
    await asyncio.sleep(5)
    return sender, receiver


async def farm(world, sender_binds, kinds=(covey.Push, covey.Pull)):
    lan = world.link()
    sender = await End.start(world.host("sender", lan), kinds[0], binds=sender_binds)
    workers = [await End.start(world.host(name, lan), kinds[1], binds=not sender_binds) for name in "ab"]
    await asyncio.sleep(5)
    return sender, *workers


def hosts_on(world, *links):
    return [world.host(name, *links) for name in ("sender", "receiver")]


def network_in_use(sender, receiver):
    """Return the index of the interfaces that carry the connection."""
    (connection,) = sender.process.call(sender.socket.statistics).connections
    return [one.address for one in receiver.host.interfaces].index(connection.peer_address.partition(":")[0])


def power_off(end):
    end.host.interface.loss = 1.0
    end.host.crash()


async def assert_resumes(sender, receiver):
    """Assert that messages flow again within 12 s, in order, and that each missing one is counted."""
    await sender.send(12)
    late = await sender.send(2)
    assert receiver.numbers[-len(late) :] == late
    assert receiver.numbers == sorted(set(receiver.numbers))
    if not isinstance(sender.socket, covey.Pub):  # Without a subscriber, a message is not lost.
        assert sender.dropped == len(sender.numbers) - len(receiver.numbers)
    assert sender.socket.connected_count() == receiver.socket.connected_count() == 1


# -- new addresses


@either_end_binds
@pytest.mark.parametrize("mover", [0, 1])
@pytest.mark.parametrize(
    "kinds",
    [
        (covey.Push, covey.Pull),
        (covey.Pub, covey.Sub),
        (covey.Pair, covey.Pair),
        (covey.Dealer, covey.Router),
    ],
)
@simulated
async def test_a_connection_follows_a_move(world, kinds, mover, sender_binds):
    hosts = hosts_on(world, world.link())
    sender, receiver = await pair(hosts, sender_binds, kinds, routing_id=b"always the same")
    receiver.collect()
    await sender.send(1)
    hosts[mover].interface.change_address()
    await assert_resumes(sender, receiver)
    assert sender.dropped
    if kinds[0] is covey.Pub and sender_binds:
        assert receiver.process.call(receiver.socket.statistics).missed == sender.dropped


@either_end_binds
@pytest.mark.parametrize("mover", [0, 1])
@pytest.mark.parametrize("outage", [0, 20])
@pytest.mark.usefixtures("short_secret_chain")
@simulated
async def test_an_idle_connection_in_a_protected_mesh_follows_a_move(world, outage, mover, sender_binds):
    hosts = hosts_on(world, world.link())
    sender, receiver = await pair(hosts, sender_binds, node={"secret": covey.Secret.generate()})
    receiver.collect()
    hosts[mover].unplug()
    await asyncio.sleep(outage)
    hosts[mover].interface.change_address()
    hosts[mover].plug()
    await asyncio.sleep(12)
    assert await sender.send(1) == receiver.numbers
    assert not sender.dropped


@either_end_binds
@pytest.mark.parametrize("unplugged", [0, 1])
@simulated
async def test_a_connection_leaves_a_network_that_fails(world, unplugged, sender_binds):
    hosts = hosts_on(world, world.link(), world.link())
    sender, receiver = await pair(hosts, sender_binds)
    receiver.collect()
    await sender.send(1)
    hosts[unplugged].interfaces[network_in_use(sender, receiver)].unplug()
    await assert_resumes(sender, receiver)


@either_end_binds
@pytest.mark.parametrize(("seconds", "do_both_fail"), [(5, False), (15, True), (60, True)])
@simulated
async def test_an_outage_with_two_networks_loses_nothing(world, seconds, do_both_fail, sender_binds):
    hosts = hosts_on(world, world.link(), world.link())
    sender, receiver = await pair(hosts, sender_binds)
    receiver.collect()
    index = network_in_use(sender, receiver)
    in_use = hosts[1].interfaces[index]
    other = hosts[1].interfaces[1 - index]
    in_use.unplug()
    if do_both_fail:
        other.unplug()
    await sender.send(seconds - 1)
    if do_both_fail:
        other.plug()
    await sender.send(1)
    in_use.plug()
    await asyncio.sleep(seconds + 10)
    assert receiver.numbers == sender.numbers
    assert not sender.has_disconnected


@either_end_binds
@simulated
async def test_a_move_keeps_what_waits_for_a_slow_reader_and_its_order(world, sender_binds):
    hosts = hosts_on(world, world.link())
    sender = await End.start(hosts[0], covey.Push, binds=sender_binds)
    receiver = await End.start(hosts[1], covey.Pull, binds=not sender_binds, rcvhwm=2)
    await sender.send(5)
    hosts[1].interface.change_address()
    await asyncio.sleep(12)
    await sender.send(1)
    await assert_resumes(sender, receiver.collect())
    assert not sender.dropped


@either_end_binds
@simulated
async def test_a_working_connection_stays_when_the_nodes_find_a_better_path(world, sender_binds):
    air, cable = world.link(), world.link()
    hosts = [world.host(name, air, wifi=True) for name in ("sender", "receiver")]
    sender, receiver = await pair(hosts, sender_binds)
    await sender.send(10, size=50_000)
    for host in hosts:
        host.add_interface(cable)
    await sender.send(30, size=50_000)
    await asyncio.sleep(30)
    assert hosts[1].interfaces[1].address in sender.process.node.peers()[0].endpoint
    await assert_resumes(sender, receiver.collect())
    assert not sender.has_disconnected


@simulated
async def test_a_working_connection_at_a_former_address_stays_while_its_sender_computes(world):
    air, cable = world.link(latency=0.02), world.link()
    hosts = [world.host(name, air, wifi=True) for name in ("sender", "receiver")]
    sender, receiver = await pair(hosts, sender_binds=False)
    receiver.collect()
    for host in hosts:
        host.add_interface(cable)
    await asyncio.sleep(60)
    for _ in range(20):
        sender.process.block(1.5)
        await sender.process.run(sender.socket.send(b"1"))
        await asyncio.sleep(0.001)
    assert not sender.has_disconnected


@either_end_binds
@simulated
async def test_a_connection_follows_a_move_of_a_peer_that_computes(world, sender_binds):
    hosts = hosts_on(world, world.link())
    sender, receiver = await pair(hosts, sender_binds)
    receiver.collect()
    bound = sender if sender_binds else receiver
    bound.host.interface.change_address()
    for _ in range(10):
        await sender.send(0.1)
        bound.process.block(3)
        await asyncio.sleep(3)
    assert receiver.numbers


@simulated
async def test_a_subscriber_reconnects_when_its_router_has_a_new_address(world):
    server = world.host("server", world.backbone)
    home = world.link(nat="cone")
    publisher = await End.start(server, covey.Pub, binds=True, node={"gossip_bind": SEED})
    subscriber = await End.start(world.host("laptop", home), covey.Sub, binds=False, node={"seeds": "server"})
    await asyncio.sleep(5)
    home.router.outside.change_address()
    home.router.forget()
    await assert_resumes(publisher, subscriber.collect())


@either_end_binds
@pytest.mark.parametrize("node", [{}, {"interface": "eth0"}])
@simulated
async def test_sockets_on_one_machine_follow_its_move(world, node, sender_binds):
    host = world.host("only", world.link())
    sender, receiver = await pair([host, host], sender_binds, node=node)
    host.interface.change_address()
    await assert_resumes(sender, receiver.collect())


@either_end_binds
@pytest.mark.parametrize("mover", [0, 1])
@simulated
async def test_a_connection_follows_a_move_to_another_site(world, mover, sender_binds):
    await world.host("seed", world.backbone).start_node(gossip_bind=SEED)
    hosts = [world.host(name, world.link(routed=True)) for name in ("sender", "receiver")]
    sender, receiver = await pair(hosts, sender_binds, node={"seeds": "seed"})
    receiver.collect()
    hosts[mover].interface.change_address(link=world.link(routed=True))
    await sender.send(5)
    await assert_resumes(sender, receiver)


@either_end_binds
@pytest.mark.parametrize("mover", [0, 1])
@simulated
async def test_all_workers_get_tasks_again_after_a_move(world, mover, sender_binds):
    ends = await farm(world, sender_binds)
    sender, first, second = ends
    first.collect()
    second.collect()
    ends[mover].host.interface.change_address()
    await sender.send(12)
    late = await sender.send(2)
    assert len(set(late) & set(first.numbers)) == len(set(late) & set(second.numbers)) == 10
    assert sender.dropped == len(sender.numbers) - len(first.numbers) - len(second.numbers)


# -- deaths and outages


@either_end_binds
@pytest.mark.parametrize("kinds", [(covey.Push, covey.Pull), (covey.Dealer, covey.Router)])
@pytest.mark.parametrize("names_its_node", [True, False])
@simulated
async def test_a_dead_peer_is_skipped(world, monkeypatch, names_its_node, kinds, sender_binds):
    if not names_its_node:
        monkeypatch.setattr("covey.messaging.connections.DIALER", "X-Unknown")
    sender, dead, alive = await farm(world, sender_binds, kinds)
    alive.collect()
    power_off(dead)
    await sender.send(5)
    late = await sender.send(5)
    assert alive.numbers[-len(late) :] == late
    abandoned = await sender.process.run(sender.socket.close(5000))
    assert abandoned == len(sender.numbers) - len(alive.numbers)


@either_end_binds
@simulated
async def test_requests_skip_a_dead_peer(world, sender_binds):
    sender, dead, alive = await farm(world, sender_binds, (covey.Req, covey.Rep))
    power_off(dead)
    await asyncio.sleep(5)
    for _ in range(4):
        await sender.process.run(sender.socket.send(b"question"))
        await alive.process.run(asyncio.wait_for(alive.socket.recv(), 1))
        await alive.process.run(alive.socket.send(b"answer"))
        assert await sender.process.run(sender.socket.recv()) == b"answer"


@either_end_binds
@simulated
async def test_the_queue_of_a_dead_peer_goes_to_the_others(world, sender_binds):
    sender, dead, alive = await farm(world, sender_binds)
    alive.collect()
    power_off(dead)
    await sender.process.run(sender.socket.send_many([b"%-20000d" % number for number in range(1000)]))
    await asyncio.sleep(6)
    assert len(set(alive.numbers)) == len(alive.numbers) > 850
    assert await sender.process.run(sender.socket.close(0)) == 1000 - len(alive.numbers)


@either_end_binds
@simulated
async def test_a_pair_replaces_a_dead_peer(world, sender_binds):
    lan = world.link()
    sender, dead = await pair(hosts_on(world, lan), sender_binds, (covey.Pair, covey.Pair))
    power_off(dead)
    await sender.send(6)
    heir = await End.start(world.host("heir", lan), covey.Pair, binds=not sender_binds)
    await assert_resumes(sender, heir.collect())


@either_end_binds
@pytest.mark.parametrize("who", ["worker", "sender"])
@pytest.mark.parametrize("seconds", [3, 20, 200])
@simulated
async def test_an_outage_that_ends_at_the_same_address_loses_nothing(world, seconds, who, sender_binds):
    sender, first, second = await farm(world, sender_binds)
    first.collect()
    second.collect()
    host = first.host if who == "worker" else sender.host
    host.unplug()
    await sender.send(seconds)
    host.plug()
    await asyncio.sleep(seconds + 10)
    late = await sender.send(1)
    assert sorted(first.numbers + second.numbers) == sender.numbers
    assert len(set(late) & set(first.numbers)) == 5
    assert not sender.has_disconnected


@simulated
async def test_the_queue_of_a_peer_that_left_during_an_outage_goes_to_the_one_that_returns(world):
    sender, absent, leaving = await farm(world, sender_binds=False)
    absent.collect().host.unplug()
    await sender.send(10)
    await leaving.process.run(leaving.socket.close())
    await asyncio.sleep(1)
    waiting = await sender.send(5)
    absent.host.plug()
    await asyncio.sleep(30)
    late = await sender.send(2)
    assert set(waiting + late) <= set(absent.numbers)


@pytest.mark.parametrize("option", ["routing_id", "connect_routing_id", "both"])
@pytest.mark.parametrize("overlap", [0, 2])
@simulated
async def test_a_routing_id_leads_to_the_successor_of_a_killed_socket(world, option, overlap):
    here, there = hosts_on(world, world.link())
    own = {} if option == "connect_routing_id" else {"routing_id": b"server"}
    assigned = {} if option == "routing_id" else {"connect_routing_id": b"server"}
    router = await End.start(here, covey.Router, binds=False, **assigned)
    first = await End.start(there, covey.Dealer, binds=True, **own)
    await asyncio.sleep(5)
    second = await End.start(there, covey.Dealer, binds=True, **own)
    await asyncio.sleep(overlap)
    first.process.kill()
    second.collect()
    await asyncio.sleep(15)
    await router.process.run(router.socket.send_multipart([b"server", b"7"]))
    await asyncio.sleep(1)
    assert second.numbers == [7]
    assert router.socket.connected_count() == second.socket.connected_count() == 1


@pytest.mark.parametrize("restarted", [(0, 1), (1, 0)])
@simulated
async def test_the_queue_of_a_routing_id_goes_to_no_other_peer(world, restarted):
    here, there = hosts_on(world, world.link())
    router = await End.start(here, covey.Router, binds=False)
    ids = [b"0", b"1"]
    workers = [await End.start(there, covey.Dealer, binds=True, routing_id=own) for own in ids]
    await asyncio.sleep(5)
    for worker in workers:
        worker.process.kill()
    await asyncio.sleep(5)
    for own in ids:
        await router.process.run(router.socket.send_multipart([own, own]))
    for number in restarted:
        workers[number] = (await End.start(there, covey.Dealer, binds=True, routing_id=ids[number])).collect()
        await asyncio.sleep(5)
    for own in ids:
        await router.process.run(router.socket.send_multipart([own, own]))
    await asyncio.sleep(1)
    assert [set(worker.numbers) for worker in workers] == [{0}, {1}]
    assert sum(len(worker.numbers) for worker in workers) + router.dropped == 4


@either_end_binds
@simulated
async def test_a_publisher_keeps_sending_to_a_peer_that_seems_dead(world, sender_binds):
    sender, absent, _ = await farm(world, sender_binds, (covey.Pub, covey.Sub))
    absent.collect().host.unplug()
    await sender.send(10)
    absent.host.plug()
    await asyncio.sleep(20)
    assert absent.numbers == sender.numbers


@either_end_binds
@simulated
async def test_a_reader_catches_up_after_a_goodbye(world, sender_binds):
    hosts = hosts_on(world, world.link())
    sender = await End.start(hosts[0], covey.Push, binds=sender_binds)
    receiver = await End.start(hosts[1], covey.Pull, binds=not sender_binds, rcvhwm=2)
    await sender.send(3, size=50_000)
    assert await sender.process.run(sender.socket.close(-1)) == 0
    await sender.process.run(sender.process.node.__aexit__(None, None, None))
    await asyncio.sleep(20)
    receiver.collect()
    await asyncio.sleep(30)
    assert receiver.numbers == sender.numbers


@either_end_binds
@simulated
async def test_a_message_on_its_way_to_a_living_peer_does_not_count_as_dropped(world, sender_binds):
    sender, receiver = await pair(hosts_on(world, world.link(latency=0.02)), sender_binds, tcp_keepalive=0)
    receiver.collect()
    await sender.process.run(sender.socket.send(b"1"))
    assert await sender.process.run(sender.socket.close(0)) == 0
    await asyncio.sleep(1)
    assert receiver.numbers == [1]


# -- peers that cannot be reached


def warnings_in(caplog):
    return [message for message in caplog.messages if NAME in message]


@simulated
async def test_a_socket_behind_nat_causes_one_warning(world, caplog):
    await world.host("seed", world.backbone).start_node(gossip_bind=SEED)
    hosts = [world.host(name, world.link(nat="cone")) for name in ("office", "plant")]
    await pair(hosts, sender_binds=False, node={"seeds": "seed"})
    await asyncio.sleep(12)
    assert warnings_in(caplog)
    await asyncio.sleep(120)
    (warning,) = warnings_in(caplog)
    assert "behind NAT" in warning


@simulated
async def test_a_blocked_port_causes_one_warning_and_gets_no_messages(world, caplog):
    lan = world.link()
    blocked = await End.start(world.host("blocked", lan), covey.Pull, binds=True)
    ports = blocked.process.node._running.ports
    allowed = (ports.port, ports.topics_port)
    world.drop(
        lambda packet, host: (
            host is blocked.host and packet.protocol is TCP and packet.destination[1] not in allowed
        )
    )
    sender = await End.start(world.host("sender", lan), covey.Push, binds=False)
    await sender.send(1)
    receiver = await End.start(world.host("receiver", lan), covey.Pull, binds=True)
    receiver.collect()
    await sender.send(60)
    assert sorted(receiver.numbers) == sender.numbers
    (warning,) = warnings_in(caplog)
    assert blocked.host.address in warning
    assert "firewall" in warning


@pytest.mark.parametrize("fault", ["killed", "powered off", "moved"])
@simulated
async def test_other_faults_cause_no_such_warning(world, caplog, fault):
    _, receiver = await pair(hosts_on(world, world.link()), sender_binds=False)
    if fault == "killed":
        receiver.process.kill()
    elif fault == "moved":
        receiver.host.interface.change_address()
    else:
        power_off(receiver)
    await asyncio.sleep(60)
    assert not warnings_in(caplog)


@simulated
async def test_a_node_without_a_tcp_address_causes_one_warning(world, monkeypatch, caplog):
    monkeypatch.setattr("covey.mesh.socket_view._host_in", lambda _endpoint: "")
    await pair(hosts_on(world, world.link()), sender_binds=False)
    await asyncio.sleep(30)
    (warning,) = warnings_in(caplog)
    assert "TIPC" in warning


# -- closing


@either_end_binds
@pytest.mark.parametrize("calls", [1, 2])
@simulated
async def test_a_closing_socket_uses_its_node_until_its_backlog_is_sent(world, sender_binds, calls):
    sender, receiver = await pair(hosts_on(world, world.link()), sender_binds)
    receiver.process.call(setattr, receiver.socket, "rcvhwm", 1)
    names = await sender.process.run(SocketNames.of(sender.process.node))
    sent = await sender.send(3, size=500_000)
    closing = [sender.process.run(sender.socket.close(30_000)) for _ in range(calls)]
    await asyncio.sleep(1)
    assert names.is_used
    receiver.collect()
    await asyncio.gather(*closing)
    await asyncio.sleep(1)
    assert receiver.numbers == sent
    assert not names.is_used
