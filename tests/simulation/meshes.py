"""Meshes in typical layouts, and what their nodes report."""

import asyncio
from collections import namedtuple

from covey.mesh.config import MEDIA
from covey.mesh.events import Evasive, Exited
from tests.simulation import TCP, Packet
from tests.simulation.world.tcp import RESET, SYN, Segment

LAYOUTS = ("link", "routed", "nat", "mixed", "sites")
SEED = "tcp://*:5670"
HELLO = b"\x93\x01"
"""How the first frame of a topic connection begins."""
HELLO_SIZE = 5
Report = namedtuple("Report", "at observer peer reason")


class Mesh:
    """Seeds on the backbone, and members that each offer a service with their own name.

    The layouts: "link" has no seed, "routed" has a link for each member, and "nat" a NAT with the same private
    addresses for each. "sites" has two links behind NAT, and "mixed" places each member at random.
    """

    def __init__(self, world, layout, *, seeds=1, **options):
        self.world = world
        self.layout = layout
        self.options = options
        self.seed_hosts = [world.host(f"seed{n}", world.backbone) for n in range(seeds * (layout != "link"))]
        self.seeds = []
        self.members = []
        self.exits = []
        self.suspicions = []
        self._links = [world.link(nat=layout == "sites") for _ in range(2)]
        self._count = 0

    async def start(self, size=4):
        for host in self.seed_hosts:
            await self.start_seed(host)
        for _ in range(size):
            await self.add()
        await self.heals()
        await asyncio.sleep(6 + self.world.random.random())
        return self

    async def start_seed(self, host, **options):
        self.seeds = [seed for seed in self.seeds if seed.host is not host]
        self.seeds.append(await self._start(host, gossip_bind=SEED, **options))

    async def add(self, host=None, **options):
        self._count += 1
        host = host or self.world.host(f"m{self._count}", self.new_link())
        options.setdefault("gossip_connect", [seed.name for seed in self.seed_hosts])
        member = await self._start(host, **options)
        self.members.append(member)
        await member.enter(member.node.serve(member.name, lambda call: call.value))
        return member

    def new_link(self):
        layout = self.layout
        if layout == "mixed":
            layout = self.world.random.choice(["routed", "nat", "symmetric", "firewall"])
        if layout in ("link", "sites"):
            return self._links[self._count % 2 * (layout == "sites")]
        if layout in ("routed", "firewall"):
            return self.world.link(**{layout: True})
        return self.world.link("192.168.1", nat="cone" if layout == "nat" else layout)

    async def _start(self, host, **options):
        process = await host.start_node(**self.options | options)
        process.run(self._watch(process))
        return process

    async def _watch(self, process):
        async for event in process.node.events():
            if isinstance(event, Exited | Evasive):
                report = Report(self.world.now, process.name, event.peer.name, getattr(event, "reason", ""))
                (self.exits if report.reason else self.suspicions).append(report)

    @property
    def running(self):
        return [member for member in self.members if not member.is_dead]

    def missing(self, members=None):
        """Return the pairs of members of which the first does not list the second as alive."""
        return list(self._missing(members or self.running))

    def _missing(self, members):
        for one in members:
            alive = {peer.uuid for peer in one.node.peers() if peer.liveness == "alive"}
            for other in members:
                if one is not other and other.node.uuid not in alive:
                    yield one.name, other.name

    async def heals(self, within=10.0, members=None):
        """Assert that all members list each other in time."""
        deadline = self.world.now + within
        while any(self._missing(members or self.running)) and self.world.now < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        assert not self.missing(members), self.missing(members)

    async def call_each_other(self, members=None):
        members = members or self.running
        calls = [
            one.run(one.node.call(other.name, 7, timeout=10))
            for one in members
            for other in members
            if one is not other
        ]
        assert await asyncio.gather(*calls) == [7] * len(calls)

    async def talk(self, members=None):
        """Assert that calls and topics, which have separate connections, work between all members."""
        members = members or self.running
        await self.call_each_other(members)
        for member in members:
            await member.run(member.node.publish(f"names/{member.name}", member.name, keep=True))
        await asyncio.sleep(1)
        for member in members:
            messages = await member.run(member.node.get("names/", timeout=10))
            assert {message.value for message in messages} == {one.name for one in members}

    async def loses(self, victim, within, observers=None):
        """Assert that a member exits everywhere in time, and no other one."""
        observers = observers or [member for member in self.running if member is not victim]
        await asyncio.sleep(within)
        names = {observer.name for observer in observers}
        exits = sorted((report.observer, report.peer) for report in self.exits if report.observer in names)
        assert exits == sorted((name, victim.name) for name in names), self.exits

    def exits_among_members(self):
        return [report for report in self.exits if "seed" not in report.observer + report.peer]


def peer_of(observer, other):
    return next(peer for peer in observer.node.peers() if peer.uuid == other.node.uuid)


def is_syn(packet, *, but_to):
    return packet.protocol is TCP and packet.header.kind is SYN and packet.destination[1] != but_to


def reject_between(world, first, second):
    """Let a firewall reset all connections between two members, and drop their datagrams."""

    def rejects(packet, host):
        is_between = {packet.sender, host} == {first.host, second.host}
        if is_between and packet.protocol == TCP:
            if packet.header.kind is RESET:
                return False
            reset = Packet(TCP, packet.destination, packet.source, b"", None, Segment(RESET, 0, 0, 0))
            asyncio.get_running_loop().call_soon(host.network.send, host, reset)
        return is_between

    world.drop(rejects)


async def routed_pair(world, **seed_options):
    mesh = Mesh(world, "routed")
    await mesh.start_seed(mesh.seed_hosts[0], **seed_options)
    pair = await mesh.add(), await mesh.add()
    await asyncio.sleep(7)
    return mesh, *pair


def behind_nat(world):
    return [world.host(name, world.link("192.168.1", nat="cone")) for name in ("one", "other")]


def two_sites(world):
    return world.host("server", world.backbone), *behind_nat(world)


def new_mesh(world, **options):
    """Return a mesh without seeds of its own, so that a seed is a member like any other."""
    return Mesh(world, "link", discover=MEDIA, **options)


async def meet(world, server, *hosts, **options):
    """Return a mesh whose first member is the seed of the others, as soon as all know each other."""
    mesh = new_mesh(world, **options)
    await mesh.add(server, gossip_bind=SEED)
    for host in hosts:
        await mesh.add(host, seeds=server.address)
    await mesh.heals()
    return mesh


def names(process):
    return sorted(peer.name for peer in process.node.peers())


def is_hello(packet):
    return packet.protocol is TCP and HELLO in packet.data


def watch_hellos(world):
    """Return a list that gets the time of each HELLO."""
    times = []
    world.drop(lambda packet, _: is_hello(packet) and times.append(world.now))
    return times
