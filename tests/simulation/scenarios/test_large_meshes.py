"""What a mesh of a thousand does to a node, reproduced with a few members that answer as late as the last would."""

import asyncio
import socket
from collections import Counter
from contextlib import ExitStack

import pytest

from covey.discovery.beacon.pace import BeaconSettings, Pace
from covey.discovery.gossip.source import GossipSource
from covey.errors import IncompleteResult
from covey.mesh.members.interface import Members
from covey.mesh.topics.publishing.closing import Barrier
from covey.mesh.topics.subscribing.manager import SubscriptionManager
from covey.security.secret import Secret
from covey.system.acceptor import Acceptor
from covey.tools.commands import call, find, get, peers, pub
from tests.simulation import TCP, UDP, simulated
from tests.simulation.commands import run_command
from tests.simulation.meshes import names

MEMBERS = 8
MANY = 24
GAP = 1.2
"""Seconds between the members' answers. All together take longer than any fixed timeout of discovery."""


async def members_on(world, lan, **options):
    members = [await world.host(f"m{number}", lan).start_node(**options) for number in range(MEMBERS)]
    for member in members:
        member.commands = await member.enter(member.call(member.node.subscribe, "command"))
        await member.enter(member.call(member.node.serve, "work", lambda _: 1))
        await member.enter(member.call(member.node.offer, "web", 80, check="none"))
        await member.run(member.node.publish(f"state/{member.name}", 1, keep=True))
    await asyncio.sleep(5)
    return members


def answer_in_turn(world, members, host, protocol=UDP):
    """Drop what each member sends to a host until its turn has come, as a full receive buffer would."""
    turns = {member.host: world.now + GAP * number for number, member in enumerate(members)}

    def is_early(packet, receiver):
        return receiver is host and packet.protocol is protocol and world.now < turns.get(packet.sender, 0)

    world.drop(is_early)


@pytest.mark.parametrize(("layout", "names_per_census"), [("link", 100), ("link", 1), ("seed", 100)])
@simulated
async def test_discovery_goes_on_while_members_keep_answering(world, monkeypatch, layout, names_per_census):
    monkeypatch.setattr("covey.discovery.announce.wire.MAX_FINGERPRINTS", names_per_census)
    options = {}
    if layout == "seed":
        await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
        options["seeds"] = "seed"
    members = await members_on(world, lan := world.link(routed=True), **options)
    host = world.host("new", lan if layout == "link" else world.link(routed=True))
    for protocol in (UDP, TCP):
        answer_in_turn(world, members, host, protocol)
    new = await host.start_node(**options)
    await new.run(new.node.wait_settled())
    assert set(names(new)) >= {member.name for member in members}


@pytest.mark.parametrize(
    ("module", "arguments", "expected"),
    [
        (pub, ["command", "go"], f"received by {MEMBERS} nodes\n"),
        (get, ["state/"], f"state/m{MEMBERS - 1}"),
        (call, ["work", "--all"], f"m{MEMBERS - 1}"),
        (call, ["work", "--peer", f"m{MEMBERS - 1}"], "1"),
        (find, ["web", "--format", "table"], f"m{MEMBERS - 1}"),
    ],
    ids=["pub", "get", "call to all", "call to one", "find"],
)
@simulated
async def test_a_command_reaches_the_member_that_answers_last(world, capsys, module, arguments, expected):
    members = await members_on(world, lan := world.link())
    answer_in_turn(world, members, host := world.host("new", lan))
    assert await run_command(host, module, *arguments, discover="beacon") == 0
    printed = capsys.readouterr()
    assert expected in printed.out
    assert not printed.err


@pytest.mark.parametrize(("arguments", "is_complete"), [([], True), (["--wait", "2"], False)])
@simulated
async def test_get_waits_while_values_keep_coming(world, capsys, arguments, is_complete):
    members = await members_on(world, lan := world.link())
    host = world.host("new", lan)
    delays = {member.host: 0.35 * number for number, member in enumerate(members)}
    for sender, seconds in delays.items():
        world.delay(
            seconds,
            lambda packet, _, sender=sender: (
                packet.sender is sender and packet.protocol is TCP and packet.data
            ),
        )
    await run_command(host, get, "state/", *arguments, discover="beacon")
    assert (len(capsys.readouterr().out.splitlines()) == MEMBERS) is is_complete


@pytest.mark.parametrize(("arguments", "seconds"), [([], GAP * (MEMBERS - 1)), (["--wait", "2"], 2)])
@simulated
async def test_only_the_default_wait_is_extended(world, arguments, seconds):
    members = await members_on(world, lan := world.link())
    answer_in_turn(world, members, host := world.host("new", lan))
    began = world.now
    await run_command(host, peers, *arguments, discover="beacon")
    assert seconds <= world.now - began < seconds + 1.5


@simulated
async def test_nodes_that_keep_starting_do_not_prolong_the_wait_for_a_silent_member(world):
    members = await members_on(world, lan := world.link())
    members[0].stop()
    new = await world.host("new", lan).start_node()
    began = world.now
    settled = new.run(new.node.wait_settled())
    while not settled.done():
        await world.host(f"late{len(world.hosts)}", lan).start_node()
        await asyncio.wait([settled], timeout=0.5)
    assert world.now - began < 3.2


@simulated
async def test_a_node_whose_buffer_overflowed_does_not_wait_for_the_next_announcement(world, monkeypatch):
    """Three nodes announce themselves as rarely as hundreds."""
    create = Pace.__init__
    rare = BeaconSettings(segment_rate=0.1, ring_rate=0.01)
    monkeypatch.setattr(Pace, "__init__", lambda pace, _, phase: create(pace, rare, phase))
    lan = world.link()
    first, second = [await world.host(name, lan).start_node() for name in ("first", "second")]
    await asyncio.sleep(100)
    with world.cut(first.host, host := world.host("late", lan)):
        await host.start_node()
        await asyncio.sleep(100)
    assert names(first) == ["second"]
    for sock in first.sockets:
        if hasattr(sock, "overflows"):
            sock.overflows += 1
    await second.run(second.node.join("group"))
    await asyncio.sleep(2)
    assert sorted(names(first)) == ["late", "second"]


@pytest.mark.parametrize("has_new_topics", [False, True])
@simulated
async def test_a_publisher_of_kept_values_does_not_prolong_get(world, has_new_topics):
    busy, stuck, reader = [await world.host(name, world.backbone).start_node() for name in ("a", "b", "c")]
    await stuck.run(stuck.node.publish("state/stuck", 1, keep=True))

    async def keep_publishing():
        for number in range(1000):
            await busy.node.publish(f"state/{number if has_new_topics else 0}", number, keep=True)
            await asyncio.sleep(0.1)

    busy.run(keep_publishing())
    await asyncio.sleep(5)
    world.drop(lambda packet, _: packet.sender is stuck.host and packet.protocol is TCP)
    began = world.now
    with pytest.raises(IncompleteResult, match="'b' has not answered") as raised:
        await reader.run(reader.node.get("state/"))
    assert raised.value.partial
    assert world.now - began < 7


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(None) or original(*arguments))
    return calls


async def many_members(world, lan):
    """Return members whose replies over TCP arrive one by one, within a few milliseconds."""
    members = [await world.host(f"m{number}", lan).start_node() for number in range(MANY)]
    for member in members:
        await member.enter(member.call(member.node.subscribe, "command"))
        await member.run(member.node.publish(f"state/{member.name}", 1, keep=True))
    delays = {member.host: 0.0002 * number for number, member in enumerate(members)}
    for sender, seconds in delays.items():
        world.delay(
            seconds, lambda packet, _, sender=sender: packet.sender is sender and packet.protocol is TCP
        )
    await asyncio.sleep(3)
    return members


@simulated
async def test_the_answer_of_one_peer_causes_no_scan_of_all(world, monkeypatch):
    await many_members(world, lan := world.link())
    new = await world.host("new", lan).start_node()
    await new.run(new.node.wait_settled())

    searches = count_calls(monkeypatch, SubscriptionManager, "incomplete")
    assert len(await new.run(new.node.get("state/"))) == MANY
    assert len(searches) < MANY / 3

    polls = count_calls(monkeypatch, Barrier, "poll")
    await new.run(new.node.publish("command", "go"))
    await new.run(new.node.flush())
    assert len(polls) < MANY / 3


@simulated
async def test_a_call_to_a_named_peer_searches_all_peers_only_when_that_one_enters(world, monkeypatch):
    members = await members_on(world, lan := world.link())
    answer_in_turn(world, members, host := world.host("new", lan))
    new = await host.start_node()
    searches = count_calls(monkeypatch, Members, "peers")
    assert await new.run(new.node.call("work", peer=members[-1].name)) == 1
    assert len(searches) < MEMBERS


@pytest.mark.parametrize(("seconds", "most"), [(0.001, 16), (0.02, 160)])
@simulated
async def test_a_busy_event_loop_accepts_more_connections_at_a_time(world, seconds, most):
    """Each connection blocks the process for these seconds."""
    process = world.host("server", world.link()).process()
    batches = Counter()

    async def serve():
        with ExitStack() as stack:
            listening = stack.enter_context(socket.socket())
            listening.bind(("127.0.0.1", 7000))
            listening.listen(300)
            listening.setblocking(False)
            for _ in range(300):
                caller = stack.enter_context(socket.socket())
                caller.setblocking(False)
                caller.connect_ex(("127.0.0.1", 7000))
            await asyncio.sleep(0.1)

            def accepted(sock, _address):
                batches[round(world.now / seconds)] += 1
                process.block(seconds)
                return stack.enter_context(sock)

            stack.callback(Acceptor(listening, accepted).stop)
            await asyncio.sleep(3)

    await process.run(serve())
    assert batches.total() == 300
    assert max(batches.values()) == pytest.approx(most, abs=1)


@pytest.mark.parametrize("early", [0, 2], ids=["before its answer", "after many tuples"])
@simulated
async def test_members_do_not_publish_each_other_while_their_seed_is_behind(world, monkeypatch, early):
    monkeypatch.setattr("covey.discovery.gossip.source._TIME_PER_TUPLE", 5.0)  # One stands for a hundred.
    options = {"secret": Secret.generate()}
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670", **options)
    lan = world.link(routed=True)
    members = [await world.host(f"m{n}", lan).start_node(seeds="seed", **options) for n in range(early)]
    await asyncio.sleep(0.1)
    published = count_calls(monkeypatch, GossipSource, "_publish")
    seed.block(4)
    members += [await world.host(f"m{n}", lan).start_node(seeds="seed", **options) for n in range(early, 5)]
    await asyncio.sleep(20)
    assert all(len(names(member)) == 5 for member in members)
    assert len(published) == 5 - early
