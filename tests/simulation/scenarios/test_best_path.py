"""Traffic takes the best path to a peer, moves there without a loss or an event, and does not flap."""

import asyncio
from itertools import count

import pytest

import covey
from covey.mesh.topics.subscription import inbox_of
from tests.marks import further_seeds_repeat
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import TCP, simulated
from tests.simulation.meshes import SEED, Mesh, peer_of
from tests.simulation.world.tcp import SYN

pytestmark = pytest.mark.integration

SIZE = 1200
PAUSE = 0.75
"""Seconds between calls, and between messages. Each connection must carry data in every second."""


class Traffic:
    """Two members that call each other and publish all the time. Any failure or loss shows in `check`."""

    def __init__(self, world, mesh):
        self.world = world
        self.mesh = mesh
        self.members = mesh.members[-2:]
        self.connections = set()
        self.received = {member.name: [] for member in self.members}
        self.tasks = []
        world.network.taps.append(self._record)

    def _record(self, packet):
        is_own = packet.process in self.members
        is_padding = not any(packet.data[-SIZE // 2 :])  # That of a path's check consists of zeros.
        if is_own and packet.protocol is TCP and len(packet.data) > SIZE // 2 and not is_padding:
            self.connections.add(frozenset((packet.source, packet.destination)))

    async def start(self):
        await self.mesh.heals()
        for member, other in (self.members, self.members[::-1]):
            subscription = await member.enter(member.call(member.node.subscribe, f"from/{other.name}"))
            self.tasks.append(member.run(self._read(member, subscription)))
            self.tasks.append(member.run(self._call(member, other)))
            self.tasks.append(member.run(self._publish(member)))
        await asyncio.sleep(5)
        return self

    async def _read(self, member, subscription):
        async for message in subscription:
            self.received[member.name].append(int(message.data))

    async def _call(self, member, other):
        while True:
            await member.node.call(other.name, b"x" * SIZE)
            await asyncio.sleep(PAUSE)

    async def _publish(self, member):
        await member.node.wait_subscribed(f"from/{member.name}")
        for number in count():
            await member.node.publish(f"from/{member.name}", b"%*d" % (SIZE, number))
            await asyncio.sleep(PAUSE)

    async def addresses(self):
        """Return the addresses between which data travels in the next second."""
        self.connections.clear()
        await asyncio.sleep(1)
        return {address for ends in self.connections for address, _ in ends}

    def count_moves(self, link):
        """Return how often data has moved to a link since `addresses`. A pair has four connections."""
        return sum(min(ends)[0] in link.interfaces for ends in self.connections) / 4

    def check(self, *, is_quiet=True):
        assert not [task for task in self.tasks if task.done()]
        for numbers in self.received.values():
            assert numbers == list(range(max(len(numbers), 1)))
        assert not self.mesh.exits
        assert not (is_quiet and self.mesh.suspicions)


async def on_wifi(world, options=lambda _name: {}):
    mesh, wifi = Mesh(world, "link"), world.link(latency=0.003)
    for name in ("one", "other"):
        await mesh.add(world.host(name, wifi, wifi=True), **options(name))
    return await Traffic(world, mesh).start(), wifi


def lay_cable(world, members):
    cable = world.link()
    for member in members:
        member.host.add_interface(cable)
    return cable


def cut(world, link):
    """Drop all packets on a link, without a host noticing."""
    return world.drop(lambda packet, _: packet.source[0] in link.interfaces)


@pytest.mark.parametrize("mode", ["open", "secret", "authority"])
@simulated
async def test_traffic_moves_to_a_new_cable(world, tmp_path, mode):
    authority, secret = CertificateAuthority(tmp_path), covey.Secret.generate()
    options = {
        "open": lambda _name: {"trust": "open"},
        "secret": lambda _name: {"secret": secret},
        "authority": lambda name: {"trust": authority.member(name)},
    }
    traffic, _ = await on_wifi(world, options[mode])
    cable = lay_cable(world, traffic.members)
    await asyncio.sleep(14)
    assert await traffic.addresses() == set(cable.interfaces)
    packets = world.capture()
    await asyncio.sleep(20)
    assert not [packet for _, packet in packets if packet.protocol is TCP and packet.header.kind is SYN]
    assert await traffic.addresses() == set(cable.interfaces)
    traffic.check()


@pytest.mark.parametrize("seed", range(4))
@simulated
async def test_members_that_meet_on_both_links_take_the_cable_at_once(world, seed):
    mesh, wifi, cable = Mesh(world, "link"), world.link(), world.link(latency=0.001 * seed)
    for name in ("one", "other"):
        host = world.host(name, wifi, wifi=True)
        host.add_interface(cable)
        await mesh.add(host)
        await asyncio.sleep(seed)
    traffic = await Traffic(world, mesh).start()
    assert await traffic.addresses() == set(cable.interfaces)
    traffic.check()


@pytest.mark.parametrize("is_noticed", [True, False])
@pytest.mark.parametrize("seconds", further_seeds_repeat([1.5, 20, 5]))
@simulated
async def test_traffic_returns_to_the_cable(world, seconds, is_noticed):
    traffic, _ = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    interface = traffic.members[0].host.interfaces[1]
    await asyncio.sleep(40)
    for _ in range(2):  # The second return has the longer damping time of a path that has failed soon.
        with cut(world, cable):
            if is_noticed:
                interface.unplug()
            await asyncio.sleep(seconds)
            if is_noticed:
                interface.plug()
        await asyncio.sleep(15)
        assert await traffic.addresses() == set(cable.interfaces)
    traffic.check(is_quiet=False)


@pytest.mark.parametrize(("up", "down", "moves"), [(2, 2, 0), (6, 2, 0), (10, 3, 1)])
@simulated
async def test_a_link_that_flaps_does_not_make_traffic_flap(world, up, down, moves):
    traffic, wifi = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    assert await traffic.addresses() == set(wifi.interfaces)
    for _ in range(4):
        with cut(world, cable):
            await asyncio.sleep(down)
        await asyncio.sleep(up)
    assert traffic.count_moves(cable) <= moves
    await asyncio.sleep(15)
    assert await traffic.addresses() == set(cable.interfaces)
    traffic.check(is_quiet=not moves)


@simulated
@pytest.mark.usefixtures("open_mesh")  # In a protected one, topics sometimes return to the cable too early.
async def test_a_cable_that_is_pulled_a_few_times_gets_the_traffic_back_until_it_keeps_failing(world):
    traffic, wifi = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    interface = traffic.members[0].host.interfaces[1]
    await asyncio.sleep(14)
    for expected in [cable] * 5 + [wifi] * 3:
        with cut(world, cable):
            interface.unplug()
            await asyncio.sleep(5)
            interface.plug()
        await asyncio.sleep(14)
        assert await traffic.addresses() == set(expected.interfaces)
    await asyncio.sleep(19)
    assert await traffic.addresses() == set(cable.interfaces)
    traffic.check(is_quiet=False)


@pytest.mark.parametrize("is_one_way", [True, False])
@simulated
async def test_traffic_avoids_a_cable_whose_firewall_passes_only_datagrams(world, is_one_way):
    traffic, wifi = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    blocked = list(cable.interfaces)[is_one_way:]

    def is_opening(packet, _):
        return packet.protocol is TCP and packet.header.kind is SYN and packet.destination[0] in blocked

    with world.drop(is_opening):
        await asyncio.sleep(30)  # Probes of the cable pause after 23 s.
        assert await traffic.addresses() == set(wifi.interfaces)
    traffic.check()


@pytest.mark.parametrize("is_routed", [False, True])
@simulated
async def test_a_laptop_that_docks_leaves_its_wifi_address(world, is_routed):
    mesh, office = Mesh(world, "link"), world.link(routed=True)
    server = world.host("server", world.link(routed=True) if is_routed else office)
    laptop = world.host("laptop", office, wifi=True)
    await mesh.add(server, gossip_bind=SEED)
    await mesh.add(laptop, gossip_connect=["server"])
    traffic = await Traffic(world, mesh).start()
    dock = laptop.add_interface(office)
    laptop.interfaces.reverse()  # Routes prefer the first one.
    laptop.interfaces_changed()
    await asyncio.sleep(14)
    assert await traffic.addresses() == {server.address, dock.address}
    traffic.check()


@pytest.mark.parametrize("wifi", [False, True])
@pytest.mark.parametrize("layout", ["nat", "routed"])
@simulated
async def test_traffic_leaves_a_relay_or_a_tunnel(world, layout, wifi):
    mesh = Mesh(world, layout)
    await mesh.start_seed(mesh.seed_hosts[0])
    for name in ("one", "other"):
        host = world.host(name)
        host.add_interface(mesh.new_link(), name="wg0" if layout == "routed" else "eth9")
        await mesh.add(host)
    traffic = await Traffic(world, mesh).start()
    await asyncio.sleep(10)
    one, other = traffic.members
    assert bool(peer_of(one, other).relay) == (layout == "nat")
    link = world.link()
    for member in traffic.members:
        member.host.add_interface(link, wifi=wifi)
    await asyncio.sleep(14)
    assert await traffic.addresses() == set(link.interfaces)
    traffic.check()


@simulated
async def test_a_publisher_that_waits_for_a_slow_reader_loses_nothing(world):
    mesh, wifi = Mesh(world, "link"), world.link(latency=0.003)
    reader, writer = [await mesh.add(world.host(name, wifi, wifi=True)) for name in ("reader", "writer")]
    subscription = await reader.enter(reader.call(reader.node.subscribe, "frames"))
    inbox_of(subscription).max_bytes = 1 << 20
    await asyncio.sleep(5)

    async def publish():
        for number in range(200):
            await writer.node.publish("frames", b"%*d" % (100_000, number), wait=True)

    writer.run(publish())
    lay_cable(world, mesh.members)
    for number in range(200):
        assert int((await reader.run(anext(subscription))).data) == number
        await asyncio.sleep(0.2)


@pytest.mark.parametrize("wait", [False, True])
@simulated
async def test_a_busy_topic_and_a_large_answer_lose_nothing(world, wait):
    mesh, wifi = Mesh(world, "link"), world.link(latency=0.003, bandwidth=1e6)
    reader, writer = [await mesh.add(world.host(name, wifi, wifi=True)) for name in ("reader", "writer")]
    await writer.enter(writer.node.serve("file", lambda _call: bytes(16 << 20)))
    subscription = await reader.enter(reader.call(reader.node.subscribe, "frames"))
    await asyncio.sleep(5)

    async def publish():
        for number in range(200):
            await writer.node.publish("frames", b"%*d" % (100_000, number), wait=wait)
            await asyncio.sleep(0 if wait else 0.12)

    async def read():
        return [int((await anext(subscription)).data) for _ in range(200)]

    writer.run(publish())
    reading = reader.run(read())
    answer = reader.run(reader.node.call("file", b""))
    cable = lay_cable(world, mesh.members)
    async with asyncio.timeout(40):
        assert len(await answer) == 16 << 20
        assert await reading == list(range(200))
    assert peer_of(reader, writer).endpoint.startswith(f"tcp://{cable.subnet}")
    assert not mesh.exits + mesh.suspicions


async def next_to_a_tunnel(world, *, wifi):
    """Return two members that have met through a tunnel, and a link that has just joined them."""
    mesh = Mesh(world, "routed")
    await mesh.start_seed(mesh.seed_hosts[0])
    for name in ("one", "other"):
        host = world.host(name)
        host.add_interface(mesh.new_link(), name="wg0")
        await mesh.add(host)
    traffic = await Traffic(world, mesh).start()
    link = world.link()
    for member in traffic.members:
        member.host.add_interface(link, wifi=wifi)
    return traffic, link


@pytest.mark.parametrize("wifi", [False, True])
@simulated
async def test_traffic_that_was_dialed_back_through_a_tunnel_returns(world, wifi):
    traffic, link = await next_to_a_tunnel(world, wifi=wifi)
    await asyncio.sleep(45)
    with cut(world, link):
        await asyncio.sleep(8)
        assert not await traffic.addresses() & set(link.interfaces)
    await asyncio.sleep(14)
    assert await traffic.addresses() == set(link.interfaces)
    traffic.check(is_quiet=False)


async def flap_until_avoided(world, link):
    """Let six moves fail, after which a link has to work for 30 s."""
    for _ in range(7):
        await asyncio.sleep(15)
        with cut(world, link):
            await asyncio.sleep(5)


@simulated
async def test_a_cable_that_flapped_long_ago_is_taken_like_a_new_one(world):
    traffic, _ = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    await flap_until_avoided(world, cable)
    with cut(world, cable):
        await asyncio.sleep(130)
    await asyncio.sleep(14)
    assert await traffic.addresses() == set(cable.interfaces)
    traffic.check(is_quiet=False)


@simulated
async def test_wifi_that_flapped_does_not_delay_a_new_cable(world):
    traffic, wifi = await next_to_a_tunnel(world, wifi=True)
    await flap_until_avoided(world, wifi)
    cable = lay_cable(world, traffic.members)
    await asyncio.sleep(14)
    assert await traffic.addresses() == set(cable.interfaces)
    traffic.check(is_quiet=False)


@simulated
async def test_idle_members_also_move_to_a_new_cable(world):
    mesh, wifi = Mesh(world, "link"), world.link(latency=0.003)
    for number in range(9):  # Not all of them are neighbours, which ping each other anyway.
        await mesh.add(world.host(f"host{number}", wifi, wifi=True))
    await asyncio.sleep(7)  # In the first three seconds, traffic would move at once.
    cable = lay_cable(world, mesh.members)
    await asyncio.sleep(14)
    endpoints = [peer.endpoint for member in mesh.members for peer in member.node.peers()]
    assert len(endpoints) == 9 * 8
    assert all(endpoint.startswith(f"tcp://{cable.subnet}") for endpoint in endpoints)
    assert not mesh.exits + mesh.suspicions


async def next_to_a_relay(world, layout):
    """Return two members whose direct path has no alternative but the seed, and the addresses at its ends."""
    mesh = Mesh(world, layout)
    await mesh.start_seed(mesh.seed_hosts[0])
    for name in ("one", "other"):
        await mesh.add(world.host(name, mesh.new_link()))
    traffic = await Traffic(world, mesh).start()
    if layout == "routed":
        return traffic, {member.host.address for member in traffic.members}
    cable = lay_cable(world, traffic.members)
    await asyncio.sleep(45)
    return traffic, set(cable.interfaces)


def is_between(ends, packet):
    return {packet.source[0], packet.destination[0]} <= ends


@pytest.mark.parametrize("layout", ["nat", "routed"])
@simulated
async def test_a_link_that_flaps_does_not_take_traffic_from_a_relay(world, layout):
    traffic, ends = await next_to_a_relay(world, layout)
    one, other = traffic.members
    for _ in range(3):
        with world.drop(lambda packet, _: is_between(ends, packet)):
            await asyncio.sleep(7)
        await asyncio.sleep(6)
        assert peer_of(one, other).relay
        assert peer_of(other, one).relay
    await asyncio.sleep(8)
    assert await traffic.addresses() == ends
    traffic.check(is_quiet=False)


@pytest.mark.parametrize("outage", [7, 40])
@pytest.mark.parametrize("layout", ["nat", "routed"])
@simulated
async def test_a_new_connection_does_not_take_a_path_that_has_yet_to_prove_itself(world, layout, outage):
    traffic, ends = await next_to_a_relay(world, layout)
    one, other = traffic.members
    await traffic.addresses()
    survivors = set(traffic.connections)  # TCP may carry a connection through a short outage.
    with world.drop(lambda packet, _: is_between(ends, packet)):
        await asyncio.sleep(outage)
    await asyncio.sleep(3)
    for member, peer in ((one, other), (other, one)):
        member.call(member.node._runtime.topics.reconnect_peer, peer.node.uuid)
    await asyncio.sleep(2)
    assert await traffic.addresses()
    assert not [new for new in traffic.connections - survivors if {host for host, _ in new} == ends]
    await asyncio.sleep(8)
    assert await traffic.addresses() == ends
    traffic.check(is_quiet=False)


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
@simulated
async def test_traffic_leaves_a_relay_after_a_firewall_has_blocked_one_protocol(world, protocol):
    traffic, ends = await next_to_a_relay(world, "routed")
    with world.drop(
        lambda packet, _: is_between(ends, packet) and (packet.protocol is TCP) == (protocol == "tcp")
    ):
        with world.drop(lambda packet, _: is_between(ends, packet)):
            await asyncio.sleep(10)
        await asyncio.sleep(14)
        if protocol == "udp":
            assert await traffic.addresses() == ends
    await asyncio.sleep(14)
    assert await traffic.addresses() == ends
    traffic.check(is_quiet=False)


@pytest.mark.parametrize("is_one_way", [True, False])
@simulated
async def test_a_cable_that_passes_only_datagrams_is_not_probed_all_the_time(world, is_one_way):
    traffic, _ = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    blocked = list(cable.interfaces)[is_one_way:]
    with world.drop(lambda packet, _: packet.protocol is TCP and packet.destination[0] in blocked):
        await asyncio.sleep(35)
        packets = world.capture()
        await asyncio.sleep(30)
    openings = [packet for _, packet in packets if packet.protocol is TCP and packet.header.kind is SYN]
    assert not [packet for packet in openings if packet.destination[0] in cable.interfaces]


def drop_full_packets(world, link, sender=None):
    """Drop the packets with data, as a switch with a smaller MTU does."""

    def is_lost(packet, _):
        is_full = packet.protocol is TCP and len(packet.data) > SIZE - 100
        return is_full and packet.source[0] in link.interfaces and sender in (None, packet.process)

    return world.drop(is_lost)


@pytest.mark.parametrize("is_one_way", [False, True])
@simulated
async def test_traffic_moves_to_a_cable_only_once_it_carries_full_packets(world, caplog, is_one_way):
    traffic, wifi = await on_wifi(world)
    cable = lay_cable(world, traffic.members)
    with drop_full_packets(world, cable, traffic.members[0] if is_one_way else None):
        for _ in range(10):
            await asyncio.sleep(4)
            counts = [len(numbers) for numbers in traffic.received.values()]
            await asyncio.sleep(1)
            assert all(
                len(numbers) > count for numbers, count in zip(traffic.received.values(), counts, strict=True)
            )
    assert "set the same MTU" in caplog.text
    await asyncio.sleep(80)
    assert await traffic.addresses() == set(cable.interfaces) != set(wifi.interfaces)
    traffic.check()


@pytest.mark.parametrize("kind", ["topics", "whispers"])
@pytest.mark.parametrize("is_one_way", [False, True])
@simulated
async def test_traffic_returns_from_a_cable_that_begins_to_lose_full_packets(world, kind, is_one_way):
    mesh, wifi = Mesh(world, "link"), world.link(latency=0.003)
    for name in ("one", "other"):
        await mesh.add(world.host(name, wifi, wifi=True))
    cable = lay_cable(world, mesh.members)
    send, received = await one_way_traffic(mesh, kind)
    await asyncio.sleep(20)
    assert peer_of(*mesh.members).endpoint.removeprefix("tcp://").partition(":")[0] in cable.interfaces
    with drop_full_packets(world, cable, mesh.members[0] if is_one_way else None):
        for number in range(100):
            await send(b"%*d" % (SIZE, number))
            await asyncio.sleep(1)
            assert number < 20 or received == list(range(number + 1))
    assert not mesh.exits


@pytest.mark.parametrize("kind", ["topics", "whispers"])
@pytest.mark.parametrize(("marker", "words"), [(b"", "set the same MTU"), (b"    7", "keep stalling")])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_live_peer_whose_connections_stall_causes_one_warning(world, caplog, kind, marker, words):
    mesh, link = Mesh(world, "link"), world.link()
    for name in ("one", "other"):
        await mesh.add(world.host(name, link))
    send, _ = await one_way_traffic(mesh, kind)
    sender = mesh.members[0]

    def is_lost(packet, _):
        is_full = packet.protocol is TCP and len(packet.data) > SIZE - 100
        return is_full and packet.process is sender and marker in bytes(packet.data)

    with world.drop(is_lost):
        await send(b"%*d" % (SIZE, 7))
        await asyncio.sleep(60)
    (warning,) = (message for message in caplog.messages if words in message)
    host = warning.partition(" to ")[2].split()[0]
    assert f"`covey doctor --answer` there and `covey doctor {host}` here" in warning


async def one_way_traffic(mesh, kind):
    """Return a function with which the first member sends a number to the second, and the numbers that arrive."""
    await mesh.heals()
    sender, receiver = mesh.members
    received = []

    async def read_topic():
        async with receiver.node.subscribe("numbers") as messages:
            async for message in messages:
                received.append(int(message.data))  # noqa: PERF401 - it never ends

    async def read_whispers():
        async for event in receiver.node.events():
            if isinstance(event, covey.Whisper):
                received.append(int(event.frames[0]))  # noqa: PERF401 - it never ends

    async def send(data):
        if kind == "topics":
            await sender.run(sender.node.publish("numbers", data))
        else:
            await sender.run(sender.node.whisper(receiver.node.uuid, data))

    receiver.run(read_topic() if kind == "topics" else read_whispers())
    await sender.run(sender.node.publish("other", b""))
    await asyncio.sleep(2)
    return send, received


@pytest.mark.parametrize("layout", ["nat", "routed"])
@simulated
async def test_traffic_returns_to_a_relay_while_the_direct_path_loses_full_packets(world, layout):
    traffic, ends = await next_to_a_relay(world, layout)

    def is_lost(packet, _):
        return is_between(ends, packet) and packet.protocol is TCP and len(packet.data) > SIZE - 100

    with world.drop(is_lost):
        await asyncio.sleep(25)
        for _ in range(6):
            await asyncio.sleep(9)
            counts = [len(numbers) for numbers in traffic.received.values()]
            await asyncio.sleep(1)
            assert all(
                len(numbers) > count for numbers, count in zip(traffic.received.values(), counts, strict=True)
            )
    await asyncio.sleep(80)
    assert await traffic.addresses() == ends
    traffic.check(is_quiet=False)


@pytest.mark.parametrize("whispers", [30, 300])
@simulated
async def test_a_job_that_ends_during_a_move_delivers_its_whispers(world, caplog, whispers):
    lan = world.link(latency=0.003, bandwidth=250_000)
    worker = await world.host("worker", lan).start_node()
    events = worker.call(worker.node.events)
    job = await world.host("job", lan).start_node()
    await asyncio.sleep(10)
    await job.run(job.node.whisper("worker", b"first"))
    await asyncio.sleep(2)
    for _ in range(whispers):
        await job.run(job.node.whisper("worker", bytes(SIZE)))
    await asyncio.sleep(0.001)
    connections = job.node._running.connections
    record = connections.table.peers[worker.node.uuid]
    job.call(connections.switch, record, record.endpoint)
    job.call(connections.process_actions)
    await job.exit()

    async def count_whispers():
        received = 0
        while not isinstance(event := await anext(events), covey.Exited):
            received += isinstance(event, covey.Whisper)
        return received

    assert await worker.run(count_whispers()) == 1 + whispers
    assert "miss the last" not in caplog.text
