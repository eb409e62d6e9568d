"""Last words follow their publisher's values, but do not replace those of a successor, however late they arrive."""

import asyncio

import pytest

from tests.simulation import TCP, simulated
from tests.simulation.meshes import meet, two_sites

pytestmark = pytest.mark.integration


async def start_robot(host, value):
    robot = await host.start_node()
    await robot.run(robot.node.last_words("status", "offline", always=True))
    await robot.run(robot.node.last_words("alarms", f"{value} has ended", always=True))
    await robot.run(robot.node.publish("status", value, keep=True))
    return robot


async def watch(host, **options):
    """Return a process, and the values that it receives on each topic."""
    watcher, values = await host.start_node(), {"status": [], "alarms": []}

    async def read():
        async for message in watcher.node.subscribe("", **options):
            values.get(message.topic, []).append(message.value)

    watcher.run(read())
    await asyncio.sleep(3)
    return watcher, values


@pytest.mark.parametrize("latest", [False, True])
@simulated
async def test_last_words_that_an_outage_delays_do_not_replace_a_successors_value(world, latest):
    lan = world.link()
    first = await start_robot(world.host("first", lan), "first")
    watcher, values = await watch(world.host("watcher", lan), latest=latest)
    with world.cut(first.host, watcher.host, protocol=TCP):
        await first.exit()
        await start_robot(world.host("second", lan), "second")
        await asyncio.sleep(1)
        assert values == {"status": ["first", "second"], "alarms": []}
    await asyncio.sleep(20)
    assert values == {"status": ["first", "second"], "alarms": ["first has ended"]}


@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize("has_successor", [False, True])
@simulated
async def test_a_program_may_leave_after_its_successor_has_started(world, has_successor, is_replayed):
    lan = world.link()
    first = await start_robot(world.host("first", lan), "first")
    _, values = await watch(world.host("watcher", lan))
    if has_successor:
        await start_robot(world.host("second", lan), "second")
        await asyncio.sleep(3)
    if is_replayed:  # After `wait=True`, a node that leaves waits for subscribers that are reconnecting.
        await first.run(first.node.publish("alarms", "test", wait=True))
        first.host.reset_connections()
    await first.exit()
    await asyncio.sleep(5)
    assert values["status"] == ["first", "second" if has_successor else "offline"]
    assert values["alarms"][-1] == "first has ended"


@pytest.mark.parametrize("is_reachable", [True, False])
@simulated
async def test_a_node_with_last_words_waits_briefly_for_a_subscriber_that_reconnects(world, is_reachable):
    lan = world.link()
    robot = await start_robot(world.host("robot", lan), "online")
    watcher, values = await watch(world.host("watcher", lan))
    await asyncio.sleep(10)
    watcher.host.reset_connections()
    await asyncio.sleep(0.01)
    if not is_reachable:
        watcher.host.unplug()
    await asyncio.wait_for(robot.exit(), 1)
    await asyncio.sleep(40)
    assert values["status"] == ["online", "offline"]


@simulated
async def test_a_node_with_last_words_does_not_wait_for_a_subscriber_of_other_topics(world):
    lan = world.link()
    robot = await start_robot(world.host("robot", lan), "online")
    other = await world.host("other", lan).start_node()
    await other.enter(other.call(other.node.subscribe, "unrelated"))
    await asyncio.sleep(10)
    other.host.reset_connections()
    await asyncio.sleep(0.01)
    other.host.unplug()
    started_at = world.now
    await robot.exit()
    assert world.now - started_at < 0.1


@simulated
async def test_only_last_words_are_discarded_and_only_for_a_kept_value(world):
    lan = world.link()
    first, second = [await start_robot(world.host(name, lan), name) for name in ("first", "second")]
    watcher, values = await watch(world.host("watcher", lan))
    with world.cut(first.host, watcher.host, protocol=TCP):
        await first.run(first.node.publish("status", "offline"))
        await first.exit()
        await second.run(second.node.publish("alarms", "newer"))
    await asyncio.sleep(20)
    assert values["status"].count("offline") == 1
    assert values["alarms"] == ["newer", "first has ended"]


@pytest.mark.parametrize("returns", [False, True], ids=["killed", "cut off"])
@simulated
async def test_last_words_follow_a_catch_up_that_their_publisher_does_not_finish(world, returns):
    lan = world.link(bandwidth=100_000)
    robot = await start_robot(world.host("robot", lan), "online")
    for number in range(10):
        await robot.run(robot.node.publish(f"tiles/{number}", bytes(100_000), keep=True))
    watcher, values = await watch(world.host("watcher", lan))
    if not returns:
        robot.kill()
    with world.cut(robot.host, watcher.host):
        await asyncio.sleep(10)
        assert values["status"] == ["online", "offline"]
    await asyncio.sleep(30)
    assert values["status"] == ["online", "offline", *["online"] * returns]


@pytest.mark.parametrize("is_catching_up", [False, True], ids=["stopped", "catching up"])
@simulated
async def test_last_words_follow_what_the_kernel_of_a_killed_publisher_still_sends(world, is_catching_up):
    lan, topics, values = world.link(bandwidth=100_000), [f"status/{number}" for number in range(40)], {}
    robot, watcher = [await world.host(name, lan).start_node() for name in ("robot", "watcher")]

    async def publish():
        for topic in topics:
            await robot.node.publish(topic, "online", keep=True)
            await robot.node.publish(f"{topic}/picture", bytes(20_000), keep=True)

    async def read():
        async for message in watcher.node.subscribe(""):
            values.setdefault(message.topic, []).append(message.value)

    for topic in topics:
        await robot.run(robot.node.last_words(topic, "offline"))
    if is_catching_up:
        await robot.run(publish())
    watcher.run(read())
    await asyncio.sleep(1)
    if not is_catching_up:
        robot.run(publish())
        await asyncio.sleep(1)
        watcher.stop()
        await asyncio.sleep(2)
    robot.kill()
    if not is_catching_up:
        await asyncio.sleep(5)
        watcher.resume()
    await asyncio.sleep(30)
    assert {tuple(values[topic]) for topic in topics} - {("offline",)} == {("online", "offline")}


@pytest.mark.parametrize(("sizes", "delay"), [([220_000], 1.1), ([10_000] * 15, 0.3)], ids=["large", "burst"])
@simulated
async def test_no_value_follows_the_last_words_of_a_publisher_with_a_backlog(world, sizes, delay):
    lan = world.link(bandwidth=100_000)
    robot = await start_robot(world.host("robot", lan), "starting")
    _, values = await watch(world.host("watcher", lan))
    for size in sizes:
        await robot.run(robot.node.publish("picture", bytes(size)))
    await robot.run(robot.node.publish("status", "online", keep=True))
    await asyncio.sleep(delay)
    robot.kill()
    await asyncio.sleep(20)
    assert values["status"][-1] == "offline"


@simulated
async def test_last_words_that_wait_for_a_backlog_do_not_also_come_from_a_keeper(world, tmp_path):
    lan = world.link()
    keeper, slow = await world.host("keeper", lan).start_node(), world.host("watcher", lan)
    slow.interface.bandwidth, slow.interface.queue_size, slow.tcp_buffer_size = 100_000, 4 << 20, 32 << 10
    await keeper.enter(keeper.call(keeper.node.keeper, "status", tmp_path / "kept.db"))
    robot = await start_robot(world.host("robot", lan), "starting")
    for number in range(60):
        await robot.run(robot.node.publish(f"tiles/{number}", bytes(10_000), keep=True))
    await robot.run(robot.node.publish("status", "online", keep=True))
    await asyncio.sleep(3)
    _, values = await watch(slow)
    robot.kill()
    await asyncio.sleep(20)
    assert values["status"].count("offline") == 1
    assert values["status"][-1] == "offline"


@pytest.mark.parametrize("is_successor", [True, False])
@pytest.mark.parametrize("end", ["killed", "leaves", "goodbye first"])
@simulated
async def test_the_last_words_of_a_run_without_a_value_yield_only_to_a_successor(world, is_successor, end):
    lan = world.link()
    watcher, values = await watch(world.host("watcher", lan))
    first, second = [await world.host(name, lan).start_node() for name in ("first", "second")]
    await first.run(first.node.last_words("status", "offline", always=True))
    if is_successor:
        await second.run(second.node.last_words("status", "offline"))
    await second.run(second.node.publish("status", "second", keep=True))
    await asyncio.sleep(5)
    if end == "killed":
        first.kill()
    elif end == "leaves":
        await first.exit()
    else:
        with world.cut(first.host, watcher.host, protocol=TCP):
            await first.exit()
    await asyncio.sleep(10)
    assert values["status"] == (["second"] if is_successor else ["second", "offline"])


async def start_slow_leaver(world, **options):
    """Return a robot that will take 10 s to leave, its watcher, and what that receives."""
    lan = world.link()
    robot = await start_robot(world.host("robot", lan), "online")
    archive = await world.host("archive", lan).start_node()
    await archive.enter(archive.call(archive.node.subscribe, "upload"))
    watcher, values = await watch(world.host("watcher", lan), **options)
    archive.stop()
    await robot.run(robot.node.publish("upload", 1, wait=True))
    return robot, watcher, values


@pytest.mark.parametrize("latest", [False, True])
@pytest.mark.parametrize("leaves", ["before the outage", "during it", "after changes"])
@simulated
async def test_a_leaving_node_that_was_taken_for_dead_does_not_repeat_itself(world, leaves, latest):
    robot, watcher, values = await start_slow_leaver(world, latest=latest)
    expected = {"status": ["online", "offline"], "alarms": ["online has ended"]}
    if leaves == "before the outage":
        leaving = asyncio.create_task(robot.exit())
        await asyncio.sleep(0.1)
    with world.drop(lambda packet, to: watcher.host in (packet.sender, to)):
        await asyncio.sleep(5)
        assert values == expected
        if leaves == "after changes":
            await robot.run(robot.node.publish("status", "busy", keep=True))
            await robot.run(robot.node.last_words("alarms", "new", always=True))
            expected["status"] += [] if latest else ["busy", "offline"]
            expected["alarms"] += ["new"]
        if leaves != "before the outage":
            leaving = asyncio.create_task(robot.exit())
        await asyncio.sleep(0.1)
    await leaving
    await asyncio.sleep(1)
    assert values == expected


@simulated
async def test_last_words_replace_the_kept_value_of_a_node_that_is_still_leaving(world):
    robot, watcher, _ = await start_slow_leaver(world)
    leaving = asyncio.create_task(robot.exit())
    await asyncio.sleep(1)
    assert [message.value for message in await watcher.run(watcher.node.get("status"))] == ["offline"]
    await leaving


async def start_backlog(world, seconds, *, has_lanes):
    """Return a robot with pictures for that many seconds in its queue, its watcher, and what that receives."""
    lan = world.link(bandwidth=100_000)
    host = world.host("robot", lan)
    # A large segment would outlast TCP's timeout on this link, and be sent twice.
    host.segment_sizes = (1448,)
    robot = await start_robot(host, "online")
    watcher, values = await watch(world.host("watcher", lan))
    if has_lanes:
        await watcher.enter(watcher.call(watcher.node.subscribe, "unused"))
    await asyncio.sleep(1)
    await robot.run(robot.node.publish("picture", bytes(100_000)))
    await asyncio.sleep(2)
    for _ in range(seconds):
        await robot.run(robot.node.publish("picture", bytes(100_000)))
    return robot, watcher, values


@pytest.mark.parametrize("has_lanes", [False, True])
@pytest.mark.parametrize("obstacle", ["backlog", "reset", "forgotten"])
@simulated
async def test_subscribers_have_last_words_when_the_call_returns(world, caplog, obstacle, has_lanes):
    robot, _, values = await start_backlog(world, 0 if obstacle == "reset" else 1, has_lanes=has_lanes)
    if obstacle == "reset":
        robot.host.reset_connections()
    elif obstacle == "forgotten":
        await robot.run(robot.node.forget("alarms"))
    await robot.run(robot.node.last_words("alarms", "new"))
    await asyncio.sleep(3 * (obstacle == "forgotten"))
    robot.host.unplug()
    await asyncio.sleep(20)
    assert values["alarms"] == ["new"]
    assert "last_words" not in caplog.text


@simulated
async def test_a_withdrawal_of_last_words_overtakes_a_long_lane(world):
    robot, _, values = await start_backlog(world, 30, has_lanes=True)
    await robot.run(robot.node.last_words("alarms", None))
    await asyncio.sleep(2)
    robot.host.unplug()
    await asyncio.sleep(20)
    assert values == {"status": ["online", "offline"], "alarms": []}


@simulated
async def test_last_words_overtake_a_long_lane(world):
    robot, _, values = await start_backlog(world, 30, has_lanes=True)
    await robot.run(robot.node.publish("upload", 1, wait=True))
    await robot.run(robot.node.forget("other"))
    await asyncio.wait_for(robot.run(robot.node.last_words("alarms", "new")), 4)
    robot.host.unplug()
    await asyncio.sleep(20)
    assert values["alarms"] == ["new"]


@simulated
async def test_messages_that_last_words_have_overtaken_are_replayed_after_a_false_death(world):
    robot, watcher, values = await start_backlog(world, 8, has_lanes=True)
    await robot.run(robot.node.publish("alarms", "overtaken"))
    await robot.run(robot.node.last_words("alarms", "new"))
    for expected in (["new"], ["new", "overtaken", "new"]):
        with world.cut(robot.host, watcher.host):
            await asyncio.sleep(10)
            assert values["alarms"] == expected
        await asyncio.sleep(20)


@pytest.mark.parametrize("is_suspended", [False, True], ids=["behind", "suspended"])
@simulated
async def test_last_words_wait_only_once_for_a_subscriber_that_does_not_confirm(world, caplog, is_suspended):
    robot, watcher, _ = await start_backlog(world, 0 if is_suspended else 60, has_lanes=False)
    if is_suspended:
        watcher.stop()
    await robot.run(robot.node.last_words("alarms", 0))
    began = world.now
    for number in range(3):
        await robot.run(robot.node.last_words("alarms", number))
    assert world.now - began < 0.5
    assert caplog.text.count("may miss them") == (not is_suspended)


@simulated
async def test_last_words_warn_once_of_a_subscriber_that_cannot_reconnect(world, caplog):
    robot, watcher, _ = await start_backlog(world, 0, has_lanes=False)
    with world.cut(robot.host, watcher.host, protocol=TCP):
        robot.host.reset_connections()
        for number in range(3):
            await robot.run(robot.node.last_words("alarms", number))
    assert caplog.text.count("misses them") == 1


@simulated
async def test_a_suspended_subscriber_gets_last_words_without_delaying_them(world):
    robot, watcher, values = await start_backlog(world, 0, has_lanes=False)
    watcher.stop()
    await asyncio.wait_for(robot.run(robot.node.last_words("alarms", "new")), 0.3)
    robot.kill()
    await asyncio.sleep(1)
    watcher.resume()
    await asyncio.sleep(20)
    assert values["alarms"] == ["new"]


@simulated
async def test_last_words_do_not_count_as_delivered_at_a_relay(world):
    robot, watcher = (await meet(world, *two_sites(world))).members[-2:]
    await watcher.enter(watcher.call(watcher.node.subscribe, "alarms"))
    await robot.run(robot.node.wait_subscribed("alarms"))
    await robot.run(robot.node.last_words("alarms", "old"))
    watcher.host.unplug()
    call = robot.run(robot.node.last_words("alarms", "new"))
    await asyncio.sleep(0.6)
    assert not call.done()


@simulated
async def test_last_words_ignore_a_disconnected_subscriber_of_other_topics(world, caplog):
    lan = world.link()
    robot = await start_robot(world.host("robot", lan), "online")
    watcher = await world.host("watcher", lan).start_node()
    await watcher.enter(watcher.call(watcher.node.subscribe, "status"))
    await asyncio.sleep(3)
    with world.cut(robot.host, watcher.host, protocol=TCP):
        robot.host.reset_connections()
        await asyncio.sleep(0.1)
        await asyncio.wait_for(robot.run(robot.node.last_words("alarms", "new")), 0.3)
    assert "last_words" not in caplog.text
