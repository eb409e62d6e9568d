"""Members that start together on too few cores do not add to the load by repeating their queries."""

import asyncio
import time
from collections import Counter

import pytest

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.precautions import Challenge
from covey.discovery.relay.datagrams import DatagramSwitch
from covey.security.trust import signed_seal
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import TCP, UDP, simulated
from tests.simulation.meshes import Mesh
from tests.simulation.world.loop import PROCESS
from tests.simulation.world.tcp import SYN
from tests.waiting import until

NODES = 12
COST = 0.08
"""Seconds for each cryptographic operation: twelve such nodes are as busy as a hundred on two cores."""


@simulated
async def test_a_pair_needs_few_datagrams_under_overload(world, tmp_path, monkeypatch):
    counts, debts = Counter(), {}

    def slow_down(owner, name, cost=COST):
        function = getattr(owner, name)

        def slow(*arguments, **options):
            counts[name] += 1
            process = PROCESS.get()
            if process not in debts:
                # Blocking in a timer lets the other timers run first, as they do in a real event loop.
                asyncio.get_running_loop().call_later(1e-6, lambda: time.sleep(debts.pop(process)))
            debts[process] = debts.get(process, 0) + cost
            return function(*arguments, **options)

        monkeypatch.setattr(owner, name, slow)

    slow_down(signed_seal, "is_signed")
    slow_down(signed_seal.MemberAnnouncements, "seal_to")
    slow_down(signed_seal.MemberAnnouncements, "_open_private")
    slow_down(Announcer, "_send_challenge", 0)
    slow_down(Challenge, "retry", 0)
    monkeypatch.setattr("covey.discovery.beacon.sockets._DATAGRAMS_PER_WAKEUP", 8)
    authority, lan, members = CertificateAuthority(tmp_path), world.link(), []
    for number in range(NODES):
        members.append(await world.host(f"n{number}", lan).start_node(trust=authority.member(f"n{number}")))
        await asyncio.sleep(0.1)
    await until(lambda: all(len(member.node.peers()) == NODES - 1 for member in members), timeout=60)
    pairs = NODES * (NODES - 1) / 2
    assert counts["_send_challenge"] + counts["retry"] < 4.2 * pairs  # Two suffice.


@pytest.mark.parametrize(("pause", "is_asked"), [(0.3, False), (1.0, True)], ids=["busy", "silent"])
@simulated
async def test_members_ask_who_owns_a_newcomers_port_only_if_it_stays_silent(
    world, monkeypatch, pause, is_asked
):
    mesh, askers = await Mesh(world, "routed").start(2), set()
    members, host = set(mesh.members), world.host("newcomer", mesh.new_link())

    async def has_other_owner(*_):
        askers.add(PROCESS.get())
        return False

    monkeypatch.setattr("covey.discovery.relay.port_owner.has_other_owner", has_other_owner)
    # A busy node's kernel accepts connections at once, but its datagrams are late.
    world.delay(pause, lambda packet, _: packet.protocol is UDP and packet.sender is host)
    await mesh.add(host)
    await mesh.heals(within=3.0)
    await asyncio.sleep(1)
    assert askers & members == (members if is_asked else set())


def slow_down_hubs(monkeypatch, cost):
    """Let each forwarded datagram take `cost` seconds."""
    forward, due = DatagramSwitch.handle_forward, [0.0]

    def forward_slowly(switch, place, message, now):
        if message.datagram:
            due.append(max(due[-1], now) + cost)
            asyncio.get_running_loop().call_at(due[-1], forward, switch, place, message, due[-1])
        else:
            forward(switch, place, message, now)

    monkeypatch.setattr(DatagramSwitch, "handle_forward", forward_slowly)


@simulated
async def test_members_behind_nat_do_not_swamp_a_slow_seed(world, monkeypatch):
    mesh = await Mesh(world, "nat").start(0)
    slow_down_hubs(monkeypatch, 0.025)
    for _ in range(20):
        await mesh.add()
    await mesh.heals(within=60)
    assert {peer.path for peer in mesh.members[-1].node.peers() if "seed" not in peer.name} == {"hub/blocked"}


@simulated
async def test_many_lost_queries_are_repeated_once_the_seed_is_prompt_again(world, monkeypatch):
    mesh = await Mesh(world, "nat").start(0)
    for _ in range(24):
        await mesh.add()
    await asyncio.sleep(0.15)
    with monkeypatch.context() as patch:
        patch.setattr(DatagramSwitch, "handle_forward", lambda *_: None)
        await asyncio.sleep(3)
    assert mesh.missing()
    await mesh.heals(within=5)


@simulated
async def test_a_partition_behind_nat_heals_with_few_connections(world):
    mesh = Mesh(world, "nat")
    await mesh.start(0)
    public = [await mesh.add(world.host(f"public{n}", world.backbone)) for n in range(2)]
    private = [await mesh.add() for _ in range(10)]
    await mesh.heals()
    await asyncio.sleep(10)
    cut_off = [member.host for member in private]
    with world.cut(cut_off, [*mesh.seed_hosts, *(member.host for member in public)]):
        await asyncio.sleep(30)
    packets = world.capture()
    await mesh.heals()
    await asyncio.sleep(3)
    openings = [packet for _, packet in packets if packet.protocol is TCP and packet.header.kind is SYN]
    assert sum(packet.sender in cut_off for packet in openings) < 8 * len(private)


@simulated
async def test_after_a_partition_a_slow_seed_first_serves_the_pairs_that_need_it(world, monkeypatch):
    mesh = await Mesh(world, "nat").start(0)
    for number in range(4):
        await mesh.add(world.host(f"public{number}", world.backbone))
    public = [member.host for member in mesh.members]
    private = [(await mesh.add()).host for _ in range(10)]
    await asyncio.sleep(10)
    with world.cut(private, mesh.seed_hosts + public):
        await asyncio.sleep(30)
    query, is_known = Announcer.query, []

    def count_query(announcer, uuid, place, *arguments):
        is_known.append(place.relay is not None and announcer.is_present(uuid))
        query(announcer, uuid, place, *arguments)

    monkeypatch.setattr(Announcer, "query", count_query)
    slow_down_hubs(monkeypatch, 0.02)
    await asyncio.sleep(3.5)
    assert sum(is_known) <= 2 * len(public)
    await mesh.heals(within=6.5)


@simulated
async def test_slow_round_trips_during_an_overload_do_not_delay_a_later_exit(world):
    mesh = await Mesh(world, "nat").start(2)
    observer, victim = mesh.members
    membership = observer.node._running.connections.membership
    for _ in range(16):
        membership.announcer.rtt.answered(time.monotonic() - 2, time.monotonic())
    for _ in range(8):
        membership.timed(victim.node.uuid, 2.0)
    victim.kill()
    await mesh.loses(victim, 2.5)


@simulated
async def test_a_connection_corrects_the_round_trip_of_a_path_that_was_slow(world):
    mesh = await Mesh(world, "nat").start(1)
    host = world.host("slow", mesh.new_link())
    with world.delay(0.5, lambda packet, receiver: host in (receiver, packet.sender)):
        victim = await mesh.add(host)
        await asyncio.sleep(25)
        await mesh.call_each_other()
        await asyncio.sleep(15)
    await asyncio.sleep(5)
    victim.kill()
    await mesh.loses(victim, 2.5)
