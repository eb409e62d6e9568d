"""A new node knows when it has found everybody, however late they answer."""

import asyncio
import random
import time
from itertools import pairwise

import pytest

import covey
from covey.mesh.config import MEDIA
from covey.tools.commands import get, pub
from tests.marks import further_seeds_repeat
from tests.simulation import simulated
from tests.simulation.commands import run_command
from tests.simulation.meshes import SEED, Mesh, names

SECRETS = pytest.mark.parametrize("secret", [None, covey.Secret.generate()], ids=["open", "secret"])


def discovery(process):
    return process.node._running.discovery


async def ask(process, question):
    """Return what `question` returns for the node's discovery. Asking may send datagrams."""

    async def in_process():
        return question(discovery(process))

    return await process.run(in_process())


async def established(world, lan, count, **options):
    members = [await world.host(f"m{number}", lan).start_node(**options) for number in range(count)]
    await asyncio.sleep(5)
    return members


async def settle(world, process):
    started = world.now
    await process.run(process.node.wait_settled())
    return world.now - started


@SECRETS
@pytest.mark.parametrize("count", [1, 12])
@simulated
async def test_a_census_ends_the_wait_at_once(world, count, secret):
    await established(world, lan := world.link(), count, secret=secret)
    new = await world.host("new", lan).start_node(secret=secret)
    assert await settle(world, new) < 0.05
    assert len(names(new)) == count
    assert await ask(new, lambda found: (found.is_complete, found.why_incomplete())) == (True, [])


@simulated
async def test_a_census_that_cannot_name_all_members_still_counts_them(world, monkeypatch):
    monkeypatch.setattr("covey.discovery.announce.wire.MAX_FINGERPRINTS", 1)
    members = await established(world, lan := world.link(), 5)
    members[0].stop()
    new = await world.host("new", lan).start_node()
    asyncio.get_running_loop().call_later(1, members[0].resume)
    await settle(world, new)
    assert len(names(new)) == 5


@pytest.mark.parametrize("seed", further_seeds_repeat(range(8)))
@simulated
async def test_no_member_is_missed_among_late_lost_and_short_lived_ones(world, seed):
    rng, lan = random.Random(seed), world.link()
    members = await established(world, lan, 6)
    for member in rng.sample(members, rng.randint(1, 4)):
        member.stop()
        asyncio.get_running_loop().call_later(rng.uniform(0.3, 1.8), member.resume)
    visitors = [await world.host(f"v{number}", lan).start_node() for number in range(rng.randint(0, 4))]
    new = await world.host("new", lan).start_node()
    waiting = asyncio.ensure_future(settle(world, new))
    for visitor in visitors[::2]:
        await asyncio.sleep(rng.uniform(0, 0.1))
        await visitor.exit()
    assert await waiting < 2.9
    assert set(names(new)) >= {f"m{number}" for number in range(6)}


@simulated
async def test_a_member_that_never_answers_is_named_and_given_up(world):
    members = await established(world, lan := world.link(), 3)
    members[0].stop()
    new = await world.host("new", lan).start_node()
    assert 2.5 < await settle(world, new) < 3.2
    assert await ask(new, lambda found: (found.is_complete, found.absence().reasons)) == (
        True,
        ["'m0' is busy or suspended, and has not answered"],
    )


@pytest.mark.parametrize("query", ["get", "find"])
@pytest.mark.parametrize("is_stopped", [False, True])
@simulated
async def test_a_query_does_not_warn_of_a_silent_member_that_it_does_not_need(
    world, caplog, query, is_stopped
):
    members = await established(world, lan := world.link(), 2)
    if is_stopped:
        members[0].stop()
    new = await world.host("new", lan).start_node()
    for _ in range(2):
        assert await new.run(getattr(new.node, query)("web")) == []
    assert "some nodes may be missing" not in caplog.text


@simulated
async def test_a_member_that_has_died_is_waited_for_only_until_the_others_notice(world):
    members = await established(world, lan := world.link(), 3)
    members[0].kill()
    new = await world.host("new", lan).start_node()
    await settle(world, new)
    assert names(new) == ["m1", "m2"]
    assert await ask(new, lambda found: found.why_incomplete()) == []


@simulated
async def test_without_a_census_an_empty_result_is_trusted_later_than_others(world):
    lan = world.link()
    first, _ = [await world.host(name, lan).start_node() for name in "ab"]
    started = world.now
    assert await settle(world, first) == pytest.approx(0.5, abs=0.05)
    assert not await ask(first, lambda found: found.is_complete)
    await first.run(discovery(first).wait_complete())
    assert world.now - started == pytest.approx(2, abs=0.05)


@pytest.mark.parametrize("phase", [0.05, 0.2, 0.35])
@simulated
async def test_short_programs_that_start_together_do_not_take_each_other_for_the_mesh(world, phase):
    [base] = await established(world, link := world.link(latency=0.3), 1)
    received = []
    await base.enter(base.call(base.call(base.node.subscribe, "reading").on_message, received.append))
    await asyncio.sleep(3 + phase)
    host = world.host("sensors", link)

    async def report(name):
        sensor = await host.start_node(name)
        await sensor.run(sensor.node.publish("reading", name, wait=True))
        await sensor.exit()

    await asyncio.gather(report("a"), report("b"))
    assert sorted(message.value for message in received) == ["a", "b"]


@simulated
async def test_the_neighbours_of_a_member_on_its_other_link_are_not_expected(world):
    near, far = world.link(), world.link()
    await world.host("both", near, far).start_node()
    await established(world, far, 2)
    new = await world.host("new", near).start_node()
    assert await settle(world, new) < 0.05
    assert names(new) == ["both"]


@simulated
async def test_a_node_on_two_links_waits_for_the_one_that_answers_later(world):
    near, far = world.link(), world.link(latency=0.04)
    await world.host("far", far).start_node()
    await established(world, near, 1)
    new = await world.host("new", near, far).start_node()
    await settle(world, new)
    assert names(new) == ["far", "m0"]


@pytest.mark.parametrize("nat", [None, "symmetric"])
@simulated
async def test_all_members_that_a_seed_lists_are_waited_for(world, nat):
    await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    for name in "ab":
        await world.host(name, world.link(routed=True, nat=nat)).start_node(seeds="seed")
    await asyncio.sleep(10)
    new = await world.host("new", world.link(routed=True, nat=nat)).start_node(seeds="seed")
    assert await settle(world, new) < 2
    assert names(new) == ["a", "b", "seed"]
    assert await ask(new, lambda found: found.is_complete)


@pytest.mark.parametrize("is_plugged", [False, True], ids=["silent", "refusing"])
@simulated
async def test_discovery_is_incomplete_until_a_seed_has_answered(world, is_plugged):
    host = world.host("seed", world.backbone)
    if not is_plugged:
        host.unplug()
    new = await world.host("new", world.link(routed=True)).start_node(seeds="seed")
    assert await settle(world, new) < 3.2
    await asyncio.sleep(60)
    assert await ask(new, lambda found: (found.is_complete, found.why_incomplete())) == (
        False,
        ["no seed or hub has answered at seed:5670"],
    )
    host.plug()
    await host.start_node(gossip_bind="tcp://*:5670")
    await new.run(discovery(new).wait_complete(30))
    assert names(new) == ["seed"]
    assert await ask(new, lambda found: found.is_complete)


@simulated
async def test_a_node_that_is_its_own_seed_has_nothing_to_wait_for(world):
    seed = await world.host("seed", world.backbone).start_node(seeds="seed")
    await seed.run(discovery(seed).wait_complete(3))
    assert await ask(seed, lambda found: found.is_complete)


@simulated
async def test_a_newcomer_behind_a_gateway_waits_for_no_connect_timeout(world):
    mesh = Mesh(world, "sites")
    await mesh.start_seed(mesh.seed_hosts[0])
    for _ in range(2):
        await mesh.add(gossip_connect=(), seeds="seed0")
    await asyncio.sleep(15)
    new = await mesh.add(gossip_connect=(), discover=MEDIA)
    assert await settle(world, new) < 2
    assert len(names(new)) == 3


@pytest.mark.parametrize(("layout", "rtt"), [("nat", 0.2), ("nat", 0.4), ("routed", 0.6)])
@simulated
async def test_find_on_a_slow_path_is_complete_or_warns(world, caplog, layout, rtt):
    mesh = await Mesh(world, layout).start(1)
    [member] = mesh.members
    await member.enter(member.call(member.node.offer, "web", 8080))
    for number in range(60):  # They do not fit an announcement, so it enters by a connection.
        await member.enter(member.node.serve(f"a-long-rpc-service-name-{number}", lambda call: 1))
    world.delay(rtt / 2, lambda *_: True)
    await asyncio.sleep(10)
    new = await mesh.add()
    assert await new.run(new.node.find("web", unhealthy=True)) or "may be missing" in caplog.text


@pytest.mark.parametrize("has_value", [False, True])
@simulated
async def test_get_waits_for_a_suspended_member_only_if_that_may_have_a_value(world, has_value):
    lan, secret = world.link(), covey.Secret.generate()
    running, suspended = [await world.host(name, lan).start_node(secret=secret) for name in "ab"]
    await running.run(running.node.publish("state/a", 1, keep=True))
    if has_value:
        await suspended.run(suspended.node.publish("state/b", 2, keep=True))
    await asyncio.sleep(5)
    suspended.stop()
    await asyncio.sleep(5)
    world.loop.call_later(2, suspended.resume)
    newcomer = await world.host("c", lan).start_node(secret=secret)
    started_at = world.now
    values = await newcomer.run(newcomer.node.get("state/"))
    assert len(values) == 1 + has_value
    assert (world.now - started_at > 1) == has_value


@pytest.mark.parametrize("getter", ["new", "running", "through a seed"])
@pytest.mark.parametrize("topic", ["state/a", "state/b"])
@simulated
async def test_get_does_without_a_suspended_publisher_once_it_has_its_topic(world, caplog, getter, topic):
    lan = world.link()
    options = {}
    if getter == "through a seed":
        await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
        options["gossip_connect"] = "seed"

    def start(name):
        return world.host(name, world.link(routed=True) if options else lan).start_node(**options)

    running, suspended = await start("a"), await start("b")
    for member in (running, suspended):
        await member.run(member.node.publish(f"state/{member.name}", 1, keep=True))
    reader = await start("c") if getter == "running" else None
    await asyncio.sleep(5)
    suspended.stop()
    await asyncio.sleep(6)
    world.loop.call_later(2, suspended.resume)
    reader = reader or await start("c")
    started_at = world.now
    assert [message.topic for message in await reader.run(reader.node.get(topic))] == [topic]
    is_unrelated = topic == "state/a"
    assert (world.now - started_at < 1) == is_unrelated
    assert ("not answered" in caplog.text or "stopped answering" in caplog.text) == is_unrelated


@pytest.mark.parametrize("way", ["method", "command"])
@pytest.mark.parametrize(
    ("is_publisher", "pattern", "is_needed"),
    [(False, "state/*", False), (True, "state/a", False), (True, "state/*", True)],
)
@simulated
async def test_get_and_its_command_do_not_wait_for_an_unrelated_suspended_member(
    world, capsys, way, is_publisher, pattern, is_needed
):
    lan = world.link()
    running, suspended = [await world.host(name, lan).start_node() for name in "ab"]
    await running.run(running.node.publish("state/a", 1, keep=True))
    await suspended.enter(suspended.call(suspended.node.subscribe, "other"))
    if is_publisher:
        await suspended.run(suspended.node.publish("state/b", 1, keep=True))
    await asyncio.sleep(5)
    suspended.stop()
    await asyncio.sleep(6)
    world.loop.call_later(2.5, suspended.resume)
    started_at = world.now
    if way == "method":
        reader = await world.host("c", lan).start_node()
        count = len(await reader.run(reader.node.get(pattern)))
    else:
        await run_command(world.host("c", lan), get, pattern, discover="beacon")
        count = len(capsys.readouterr().out.splitlines())
    assert (count, world.now - started_at > 2) == (1 + is_needed, is_needed)


@pytest.mark.parametrize("way", ["method", "command"])
@simulated
async def test_get_and_its_command_wait_for_a_suspended_keeper_that_only_new_members_know(
    world, tmp_path, capsys, way
):
    lan = world.link()
    keeper, writer = [await world.host(name, lan).start_node() for name in "ab"]
    await keeper.enter(keeper.call(keeper.node.keeper, "state/", tmp_path / "state.db"))
    await writer.run(writer.node.retain("state/target", 21))
    writer.kill()
    await asyncio.sleep(10)
    new = await world.host("new", lan).start_node()
    await new.run(new.node.publish("state/status", "online", keep=True))
    await asyncio.sleep(0.5)
    keeper.stop()
    world.loop.call_later(3, keeper.resume)
    if way == "method":
        reader = await world.host("c", lan).start_node()
        count = len(await reader.run(reader.node.get("state/")))
    else:
        await run_command(world.host("c", lan), get, "state/", discover="beacon")
        count = len(capsys.readouterr().out.splitlines())
    assert count == 2


@pytest.mark.parametrize("seed", range(6))
@SECRETS
@simulated
async def test_a_census_names_a_member_that_its_sender_knows_from_another_shared_link(world, secret, seed):
    links = [world.link(jitter=0) for _ in range(3)]
    hosts = [world.host(name, links[seed % 2]) for name in ("quick", "late")]
    for host in hosts:
        host.add_interface(links[1 - seed % 2])
        host.add_interface(links[2])
    _, late = [await host.start_node(secret=secret) for host in hosts]
    await asyncio.sleep(15)
    late.stop()
    asyncio.get_running_loop().call_later(0.8, late.resume)
    new = await world.host("new", links[seed // 2]).start_node(secret=secret)
    await settle(world, new)
    assert names(new) == ["late", "quick"]


@pytest.mark.parametrize(("topic", "status"), [("reading", 1), ("unrelated", 0)])
@pytest.mark.parametrize("wait", ["2", "5"])
@simulated
async def test_pub_gets_a_census_from_a_seed_that_takes_seconds_to_connect(world, wait, topic, status):
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    other = await world.host("other", world.link(routed=True)).start_node(seeds="seed")
    await seed.enter(seed.call(seed.node.subscribe, "reading"))
    await other.enter(other.call(other.node.subscribe, topic))
    await asyncio.sleep(5)
    other.stop()
    host = world.host("sensor", world.link(routed=True, latency=1.75))
    assert await run_command(host, pub, "reading", "1", "--wait", wait, seeds="seed") == status


@simulated
async def test_without_a_census_pub_fails_if_a_listed_node_stays_silent(world, capsys):
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    other = await world.host("other", world.link(routed=True)).start_node(seeds="seed")
    for member in seed, other:
        await member.enter(member.call(member.node.subscribe, "reading"))
    await asyncio.sleep(5)
    seed.node._running.census_for = lambda *_: None
    other.stop()
    host = world.host("sensor", world.link(routed=True))
    assert await run_command(host, pub, "reading", "1", seeds="seed") == 1
    assert "received by 1 node; 1 may subscribe" in capsys.readouterr().out


@simulated
async def test_pub_mentions_a_listed_node_that_has_not_joined_the_mesh_yet(world, capsys):
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    await seed.enter(seed.call(seed.node.subscribe, "reading"))
    await world.host("other", world.link(nat="cone", latency=2)).start_node(seeds="seed")
    await asyncio.sleep(5)
    while not seed.node._running.connections.arrivals.expected():  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(0.1)
    await run_command(world.host("sensor", world.link(nat="cone")), pub, "reading", "1", seeds="seed")
    assert "some nodes may be missing" in capsys.readouterr().err


@pytest.mark.parametrize("topic", ["reading", "unrelated"])
@pytest.mark.parametrize("link", [{"routed": True}, {"nat": "cone"}], ids=["public", "behind NAT"])
@simulated
async def test_a_seed_tells_a_short_program_how_long_a_distant_subscriber_needs(world, link, topic):
    await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    robot = await world.host("robot", world.link(nat="cone", latency=1.5)).start_node(seeds="seed")
    received = []
    await robot.enter(robot.call(robot.call(robot.node.subscribe, topic).on_message, received.append))
    await asyncio.sleep(60)
    started_at = world.now
    sensor = await world.host("sensor", world.link(**link)).start_node(seeds="seed")
    await sensor.run(sensor.node.publish("reading", 1, wait=True))
    await sensor.exit()
    has_waited = world.now - started_at > 5
    assert has_waited == bool(received) == (topic == "reading")


@pytest.mark.parametrize("latency", [0.5, 0.001])
@simulated
async def test_the_link_of_a_large_mesh_is_never_silent_for_the_settling_time_if_it_is_slow(world, latency):
    await established(world, world.link(latency=latency), 27)
    await asyncio.sleep(15)
    packets = world.capture()
    await asyncio.sleep(8)
    times = [at for at, packet in packets if packet.is_broadcast]
    longest_silence = max(later - earlier for earlier, later in pairwise(times))
    assert (longest_silence < 0.5) == (latency == 0.5)


@SECRETS
@pytest.mark.parametrize("action", ["get", "call", "publish"])
@pytest.mark.parametrize(("stall", "has_seed"), [(1, False), (10, False), (10, True)])
@simulated
async def test_a_new_node_that_has_blocked_its_loop_finds_the_others(world, stall, has_seed, action, secret):
    options, received = {"secret": secret}, []
    links = [world.link()] * 2
    if has_seed:
        await world.host("seed", world.backbone).start_node(gossip_bind=SEED, **options)
        options["seeds"] = "seed"
        links = [world.link(routed=True, latency=0.01) for _ in range(2)]
    member = await world.host("member", links[0]).start_node(**options)
    await member.run(member.node.publish("kept", 1, keep=True))
    await member.enter(member.call(member.node.serve, "echo", lambda call: call.value))
    subscription = member.call(member.node.subscribe, "reading")
    await member.enter(member.call(subscription.on_message, lambda message: received.append(message.value)))
    await asyncio.sleep(3)
    new = await world.host("new", links[1]).start_node(**options)

    async def program():
        time.sleep(stall)  # noqa: ASYNC251 - that is the stall
        await asyncio.sleep(0)  # Simulated time passes only between callbacks.
        if action == "get":
            received.extend(message.value for message in await new.node.get("kept"))
        elif action == "call":
            received.append(await new.node.call("echo", 1))
        else:
            await new.node.publish("reading", 1, wait=True)
            await new.node.flush()

    await new.run(program())
    new.kill()  # Leaving would give the subscriber another chance.
    await asyncio.sleep(0.1)
    assert received == [1]


@simulated
async def test_a_lone_node_that_blocks_all_the_time_still_settles(world):
    new = await world.host("new", world.link()).start_node()
    new.callback_time = 1.0  # Each stall lasts for all callbacks of one iteration of the loop.
    seconds = await settle(world, new)
    new.callback_time = 0.0
    assert seconds < 60
