"""A node announces how long it may be silent, so that only a roaming robot needs a setting."""

import asyncio

import pytest

import covey
from covey.discovery.gossip.hubs import CONNECTION_OPTIONS
from tests.simulation import UDP, simulated
from tests.waiting import until

LAYOUTS = ["same link", "behind NAT", "both behind NAT"]


async def robot_and_watcher(world, layout, *, wifi=False, **robot_options):
    """Return a robot with last words, a watcher with default settings, and what the watcher sees of the robot."""
    options = {"secret": covey.Secret.generate()}
    near = far = world.link()
    if layout != "same link":
        await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670", **options)
        options["seeds"] = "seed"
        far = world.link(nat="cone")
        near = world.link(nat="cone") if layout == "both behind NAT" else world.link(routed=True)
    robot = await world.host("robot", far, wifi=wifi).start_node(**options, **robot_options)
    await robot.run(robot.node.last_words("status", "offline"))
    watcher = await world.host("watcher", near).start_node(**options)
    seen = []
    subscription = watcher.call(watcher.node.subscribe, "status")
    await watcher.enter(watcher.call(subscription.on_message, lambda message: seen.append(message.value)))

    async def note_exits(process):
        async for event in process.node.events():
            if isinstance(event, covey.Exited):
                seen.append(f"{event.peer.name} {event.reason}")  # noqa: PERF401 - the loop never ends

    for process in (watcher, robot):
        process.run(note_exits(process))
    await asyncio.sleep(10)
    return robot, watcher, seen


async def roam(robot, seconds):
    robot.host.interface.loss = 1.0
    await asyncio.sleep(seconds)
    robot.host.interface.loss = 0.0


@pytest.mark.parametrize(("options", "gap"), [({"wifi": True}, 8), ({"expired": 60}, 45)])
@pytest.mark.parametrize("layout", LAYOUTS)
@simulated
async def test_only_the_robot_needs_to_know_that_it_roams(world, layout, options, gap):
    robot, _, seen = await robot_and_watcher(world, layout, **options)
    for _ in range(2):
        await roam(robot, gap)
        await asyncio.sleep(15)
    await robot.run(robot.node.publish("status", "back"))
    await asyncio.sleep(1)
    assert seen == ["back"]


@pytest.mark.parametrize(
    ("options", "seconds"), [({}, 5), ({"wifi": True}, 12), ({"wifi": True, "expired": 3}, 5)]
)
@simulated
async def test_a_robot_that_stays_away_exits_after_its_time(world, options, seconds):
    robot, _, seen = await robot_and_watcher(world, "same link", **options)
    await roam(robot, seconds)
    assert {"robot expired", "offline"} <= set(seen)


@simulated
async def test_a_closed_port_ends_a_peer_at_once_whatever_it_has_announced(world):
    robot, _, seen = await robot_and_watcher(world, "same link", expired=60)
    robot.kill()
    await asyncio.sleep(2)
    assert "robot link lost" in seen


@simulated
async def test_a_peer_is_not_shown_as_evasive_before_the_time_that_it_has_announced(world):
    robot, watcher, _ = await robot_and_watcher(world, "same link", evasive=10, expired=60)
    await roam(robot, 8)
    assert [peer.liveness for peer in watcher.node.peers()] == ["alive"]


@simulated
async def test_the_log_names_the_rule_that_declared_a_peer_dead(world, caplog):
    robot, _, _ = await robot_and_watcher(world, "same link")
    with caplog.at_level("DEBUG", "covey.mesh.peers"):
        await roam(robot, 6)
    assert "(robot) exits, expired: three probes have failed (stage port silent" in caplog.text


@simulated
async def test_the_allowed_silence_starts_when_any_member_last_heard_the_robot(world):
    lan, secret = world.link(), covey.Secret.generate()
    robot = await world.host("robot", lan, wifi=True).start_node(secret=secret)
    watcher, _ = [await world.host(name, lan).start_node(secret=secret) for name in ("watcher", "witness")]
    await asyncio.sleep(10)
    world.cut(robot.host, watcher.host, one_way=True)
    await asyncio.sleep(7)
    robot.host.interface.loss = 1.0
    await asyncio.sleep(7)
    assert "robot" in [peer.name for peer in watcher.node.peers()]
    await asyncio.sleep(5)
    assert "robot" not in [peer.name for peer in watcher.node.peers()]


@simulated
async def test_a_registration_that_outlives_its_robot_is_no_sign_of_life(world, caplog, monkeypatch):
    monkeypatch.setitem(CONNECTION_OPTIONS, "tcp_maxrt", 20_000)
    caplog.set_level("DEBUG", "covey.mesh.peers.failure_detector")
    robot, watcher, seen = await robot_and_watcher(world, "behind NAT", expired=26)
    await watcher.run(watcher.node.whisper(robot.node.uuid, b"hello"))
    await asyncio.sleep(5)
    await roam(robot, 28)
    assert "offline" in seen
    assert f"{robot.node.uuid}: probed: accepts" not in caplog.text


@pytest.mark.parametrize("gap", [16, 18, 31])
@simulated
async def test_both_directions_recover_soon_after_a_gap_without_datagrams(world, gap):
    world.drop(lambda packet, _: packet.protocol is UDP)
    secret = covey.Secret.generate()
    seed = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670", secret=secret)
    robot = await world.host("robot", world.link(routed=True)).start_node(
        seeds="seed", secret=secret, expired=60
    )

    def count_alive():
        return sum(peer.liveness == "alive" for process in (seed, robot) for peer in process.node.peers())

    await asyncio.sleep(15)
    await roam(robot, gap)
    await until(count_alive, interval=0.1, timeout=10)
    await asyncio.sleep(2.5)
    assert count_alive() == 2
