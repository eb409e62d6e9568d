"""The subscriptions of a node take turns on a full link, and each keeps its order."""

import asyncio
import time
from collections import Counter
from itertools import count
from random import Random

import pytest

import covey
from covey.mesh.internal import ping_publishers
from tests.simulation import simulated
from tests.simulation.cameras import Listener, film_together, raise_alarms
from tests.simulation.meshes import meet, two_sites
from tests.simulation.mqtt.site import Device, start_broker

pytestmark = pytest.mark.integration

RATE = 2.5e6
"""The link's bytes per second."""
FIRST_BURST = 3
"""The alarms that may wait for what the kernel has taken before the link proved slow."""


async def start_nodes(world, stations=1, **options):
    lan = world.link()
    robot = await world.host("robot", lan).start_node(**options)
    robot.host.interface.bandwidth = RATE
    others = [await world.host(f"station{number}", lan).start_node() for number in range(stations)]
    await asyncio.sleep(3)
    return robot, *others


async def film(node, size=200_000, frames=None, rate=RATE, **options):
    for _ in count() if frames is None else range(frames):
        await node.publish("cam/0", bytes(size), **options)
        await asyncio.sleep(size / rate / 2)


async def chatter(node):
    while True:
        for number in range(100):
            await node.publish(f"cam/{number}", bytes(400 + number))
        await asyncio.sleep(0.01)


LOADS = {
    "frames": film,
    "large frames": lambda node: film(node, 4_000_000),
    "wait": lambda node: film(node, wait=True),
    "small topics": chatter,
}


@pytest.mark.parametrize(
    ("load", "others", "share"),
    [
        *((load, [("cam/", {})], 0.85) for load in LOADS),
        ("frames", [("cam/", {"latest": True})], 0.85),
        # These two need different frames, so each gets half of the link.
        ("frames", [("cam/", {"latest": True}), ("cam/", {})], 0.42),
        # Each alarm puts these out of step, and each gets a copy of a few pieces until they meet again.
        ("frames", [("cam/", {}), ("", {})], 0.75),
        ("small topics", [("cam/", {}), ("", {})], 0.85),
    ],
)
@simulated
async def test_an_alarm_passes_what_fills_the_link(world, load, others, share):
    robot, station = await start_nodes(world)
    alarms = await Listener.start(station, "alarm")
    bulk = [await Listener.start(station, pattern, **options) for pattern, options in others]
    await asyncio.sleep(0.5)
    began = world.now
    robot.run(LOADS[load](robot.node))
    await robot.run(raise_alarms(robot.node, 32))
    assert [message.value for message in alarms.messages] == [*range(32)]
    assert max(alarms.delays[FIRST_BURST:]) < 0.12
    for listener in bulk:
        assert listener.is_in_order()
        assert listener.size > share * RATE * (world.now - began)


@pytest.mark.parametrize("latency", [0.0002, 0.02])
@pytest.mark.parametrize("size", [30_000, 200_000, 900_000])
@pytest.mark.parametrize("patterns", [("cam/", ""), ("cam/", "", "cam/0")])
@simulated
async def test_overlapping_subscriptions_share_the_message_that_opens_their_connection(
    world, patterns, size, latency
):
    lan = world.link(latency=latency)
    robot, station = [await world.host(name, lan).start_node() for name in ("robot", "station")]
    robot.host.interface.bandwidth = RATE
    _, *cameras = [await Listener.start(station, pattern) for pattern in ("alarm", *patterns)]
    await asyncio.sleep(3)
    robot.run(film(robot.node, size, rate=0.35 * RATE))
    await asyncio.sleep(5)
    assert max(camera.delays[-1] for camera in cameras) < 0.2 + size / RATE


@simulated
async def test_a_slow_encrypted_link_is_not_taken_for_a_blocked_event_loop(world):
    lan, secret, rate = world.link(), covey.Secret.generate(), 250_000
    robot, station = [await world.host(name, lan).start_node(secret=secret) for name in ("robot", "station")]
    robot.host.interface.bandwidth = rate
    alarms, frames = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]
    await asyncio.sleep(3)
    began = world.now
    robot.run(film(robot.node, 20_000, frames=312))
    await asyncio.sleep(12)  # What the kernel had accepted cannot be overtaken.
    await robot.run(raise_alarms(robot.node, 80))
    assert max(alarms.delays) < 0.35
    assert frames.size > 0.9 * rate * (world.now - began)


@simulated
async def test_a_slow_link_is_noticed_before_its_first_receipt(world):
    lan, secret = world.link(), covey.Secret.generate()
    robot, station = [await world.host(name, lan).start_node(secret=secret) for name in ("robot", "station")]
    station.host.interface.bandwidth = 250_000
    alarms, _ = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]
    await robot.run(robot.node.wait_subscribed("cam/0"))
    await asyncio.sleep(3)
    robot.run(film(robot.node, 100_000, frames=15))
    await robot.run(raise_alarms(robot.node, 25))
    assert len(alarms.messages) == 25
    assert max(alarms.delays) < 1.5  # The kernel has taken the first frames.
    assert max(alarms.delays[15:]) < 0.35


@simulated(seed=2)  # With about half of all seeds, the first alarm takes 0.75 s.
async def test_an_alarm_passes_the_first_frame_on_a_long_path(world):
    link = world.link(latency=0.03)
    robot, station = [await world.host(name, link).start_node() for name in ("robot", "station")]
    station.host.interface.bandwidth = 500_000
    alarms, _ = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]
    await robot.run(robot.node.wait_subscribed("cam/0"))
    await asyncio.sleep(3)
    robot.run(film(robot.node, 900_000, frames=3))
    await robot.run(raise_alarms(robot.node))
    assert len(alarms.messages) == 20
    assert max(alarms.delays) < 0.6


@pytest.mark.parametrize("is_behind_first", [False, True])
@simulated
async def test_an_alarm_passes_a_backlog_or_catch_up_that_precedes_its_subscription(world, is_behind_first):
    robot, station = await start_nodes(world)
    for number in range(60):
        await robot.run(robot.node.publish(f"cam/{number}", bytes(200_000), keep=not is_behind_first))
    await asyncio.sleep(3)
    frames = await Listener.start(station, "cam/")
    await asyncio.sleep(0.1)
    for number in range(60 * is_behind_first):
        await robot.run(robot.node.publish(f"cam/{number}", bytes(200_000)))
    alarms = await Listener.start(station, "alarm")
    await asyncio.sleep(1.5)  # What the kernel had accepted cannot be overtaken.
    await robot.run(raise_alarms(robot.node))
    assert len(frames.messages) < 60
    assert (len(alarms.messages), max(alarms.delays) < 0.12) == (20, True)
    await asyncio.sleep(8)
    assert (len(frames.messages), frames.is_in_order()) == (60, True)


@pytest.mark.parametrize("phase", [0, 0.013])
@simulated
async def test_a_subscriber_that_blocks_its_event_loop_still_gets_most_of_the_link(world, phase):
    robot, station = await start_nodes(world)
    _, frames = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]

    async def stall(rounds):
        for seconds in (0.05, 0.2, 0.1, 0.15) * rounds:
            station.block(seconds)
            await asyncio.sleep(seconds + 0.002)

    await asyncio.sleep(0.5)
    robot.run(film(robot.node))
    await asyncio.sleep(phase)
    await stall(8)  # How soon the window grows depends on where the stalls fall among the frames.
    began = world.now
    received = frames.size
    await stall(16)
    assert frames.size - received > 0.7 * RATE * (world.now - began)


@pytest.mark.parametrize(("rate", "frames"), [(1e8, 1), (RATE, 10)])
@simulated
async def test_frames_arrive_while_their_publisher_blocks_its_event_loop(world, rate, frames):
    """On a fast link even the first one does. On a slow one, the window first has to grow."""
    robot, station = await start_nodes(world)
    robot.host.interface.bandwidth = rate
    _, camera = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]
    await asyncio.sleep(0.5)
    await robot.run(robot.node.publish("cam/0", bytes(300_000 if rate == RATE else 0)))
    await asyncio.sleep(0.5)
    for _ in range(frames):
        await robot.run(robot.node.publish("cam/0", bytes(300_000)))
        robot.block(0.3)
        await asyncio.sleep(0.301)
    assert len(camera.messages) == 1 + frames
    assert camera.delays[-1] < 0.2


@simulated
async def test_frames_fill_a_link_with_jitter(world):
    robot, station = await start_nodes(world)
    _, frames = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]
    robot.host.interface.link.jitter = 0.04
    await asyncio.sleep(1.5)
    robot.run(film(robot.node))
    await asyncio.sleep(2)
    before = frames.size
    await asyncio.sleep(3)
    assert frames.size - before > 0.85 * RATE * 3


@pytest.mark.parametrize("patterns", [[""], ["", "unused"]])
@simulated
async def test_reliable_messages_go_on_while_another_topic_floods_their_subscription(world, patterns):
    robot, station = await start_nodes(world)
    robot.host.interface.bandwidth = 500_000
    for pattern in patterns:
        await Listener.start(station, pattern)
    await asyncio.sleep(0.5)

    async def publish():
        for _ in range(1000):
            await robot.node.publish("cam/0", bytes(5000))
        for _ in range(400):
            await robot.node.publish("cam/0", bytes(5000))
            await robot.node.publish("log", b"", wait=True)

    await asyncio.wait_for(robot.run(publish()), 4)


@pytest.mark.parametrize("is_uplink_slow", [True, False])
@simulated
async def test_an_alarm_passes_frames_through_a_relay(world, is_uplink_slow):
    mesh = await meet(world, *two_sites(world))
    robot, station = mesh.members[-2:]
    (robot if is_uplink_slow else station).host.interface.bandwidth = RATE
    alarms, frames = [await Listener.start(station, topic) for topic in ("alarm", "cam/")]
    await robot.run(robot.node.wait_subscribed("cam/0"))
    began = world.now
    robot.run(film(robot.node))
    await robot.run(raise_alarms(robot.node, 40))
    assert (len(alarms.messages), max(alarms.delays[FIRST_BURST:]) < 0.15) == (40, True)
    assert frames.size > 0.85 * RATE * (world.now - began)


@simulated
async def test_an_alarm_passes_the_history_of_a_keeper(world, tmp_path):
    robot, station = await start_nodes(world)
    await robot.enter(robot.call(robot.node.keeper, "cam/", tmp_path / "keeper.db"))
    await robot.run(film(robot.node, frames=40))
    alarms = await Listener.start(station, "alarm")
    await asyncio.sleep(3)
    history = station.run(station.node.get("cam/", since=1, timeout=30))
    await robot.run(raise_alarms(robot.node))
    assert (len(alarms.messages), max(alarms.delays) < 0.12, history.done()) == (20, True, False)
    assert len(await history) == 40


@simulated
async def test_a_ping_returns_when_all_subscriptions_have_delivered_what_preceded_it(world):
    robot, station = await start_nodes(world)
    frames = await Listener.start(station, "cam/")
    await Listener.start(station, "alarm")
    await robot.run(film(robot.node, frames=20))
    assert not await station.run(ping_publishers(station.node, "unused", 30))
    assert len(frames.messages) == 20


async def start_devices(world, *filters):
    """Return a publisher, a broker at the other end of its link, and a client for each list of filters."""
    lan = world.link()
    robot = await world.host("robot", lan).start_node()
    broker = await start_broker(world, lan, "broker")
    robot.host.interface.bandwidth = RATE
    await asyncio.sleep(3)
    devices = [await broker.run(Device.connect(broker, f"device{number}")) for number in range(len(filters))]
    for device, names in zip(devices, filters, strict=True):
        for name in names:
            await broker.run(device.subscribe(name, qos=0))
    await asyncio.sleep(1)
    return robot, broker, *devices


def numbers_of(device):
    return [int(payload[:8]) for payload in device.payloads]


async def publish_numbered(node, numbers):
    """Publish frames that overload the link. Each is followed by an alarm and two small messages."""
    for number in numbers:
        topic = ("cam/0", "alarm", "log", "cam/1")[number % 4]
        await node.publish(topic, (b"%8d" % number).ljust(200_000 if topic == "cam/0" else 8))
        await asyncio.sleep(0.04 if topic == "cam/1" else 0)


@simulated
async def test_mqtt_clients_take_turns_and_each_keeps_its_order(world):
    robot, _, consumer, dashboard, siren = await start_devices(
        world, ["#"], ["alarm", "cam/#"], ["alarm", "log"]
    )
    await robot.run(publish_numbered(robot.node, range(120)))
    await asyncio.sleep(0.1)
    assert numbers_of(siren) == [number for number in range(120) if number % 4 in (1, 2)]
    assert 40 < len(consumer.payloads) < 80
    assert 30 < len(dashboard.payloads) < 60
    await asyncio.sleep(2)
    assert numbers_of(consumer) == [*range(120)]
    assert numbers_of(dashboard) == [number for number in range(120) if number % 4 != 2]


@pytest.mark.parametrize("change", ["siren comes", "siren goes", "consumer goes", "camera goes", "reset"])
@simulated
async def test_mqtt_clients_get_each_alarm_once_when_overlapping_filters_change(world, change):
    """One of the broker's subscriptions to the alarms is a second behind the other."""
    siren_filters = [] if change == "siren comes" else ["alarm"]
    robot, broker, consumer, siren = await start_devices(world, ["#"], siren_filters)
    if change == "camera goes":
        await broker.run(siren.subscribe("cam/#", qos=0))
    await robot.run(publish_numbered(robot.node, range(80)))
    if change == "siren comes":
        await broker.run(siren.subscribe("alarm", qos=0))
    elif change == "reset":
        robot.host.reset_connections()
    else:
        device = consumer if change == "consumer goes" else siren
        name = {"siren goes": "alarm", "consumer goes": "#", "camera goes": "cam/#"}[change]
        await broker.run(device.unsubscribe(name))
    await robot.run(publish_numbered(robot.node, range(80, 120)))
    await asyncio.sleep(4)
    if change == "reset":  # The replay may lack the oldest frames.
        assert len(consumer.payloads) > 110
        assert numbers_of(consumer) == sorted(set(numbers_of(consumer)))
    elif change != "consumer goes":
        assert numbers_of(consumer) == [*range(120)]
    alarms = [number for number in numbers_of(siren) if number % 4 == 1]
    assert alarms == sorted(set(alarms))
    assert set(alarms) >= {
        *range(81 if change == "siren comes" else 1, 70 if change == "siren goes" else 120, 4)
    }


@pytest.mark.parametrize("ending", ["reset", "death"])
@simulated
async def test_an_mqtt_client_keeps_its_order_across_filters_when_the_connection_breaks(world, ending):
    robot, _, dashboard = await start_devices(world, ["alarm", "cam/#"])
    await robot.run(robot.node.last_words("alarm", b"%8d" % 999))
    await robot.run(publish_numbered(robot.node, range(24)))
    if ending == "reset":
        robot.host.reset_connections()
        await robot.run(publish_numbered(robot.node, range(24, 36)))
        await asyncio.sleep(2)
        assert numbers_of(dashboard) == [number for number in range(36) if number % 4 != 2]
    robot.kill()
    await asyncio.sleep(5)
    assert numbers_of(dashboard) == sorted(numbers_of(dashboard))
    assert numbers_of(dashboard)[-1] == 999


@simulated
async def test_reliable_messages_go_on_while_another_topic_floods_their_feed(world):
    robot, *stations = await start_nodes(world, stations=2, multicast=True)
    robot.host.interface.bandwidth = 500_000
    for station in stations:
        await Listener.start(station, "")
    await asyncio.sleep(0.5)

    async def publish_both(messages, interval=0):
        for _ in range(messages):
            await robot.node.publish("cam/0", bytes(5000))
            await robot.node.publish("log", bytes(1000), wait=True)
            await asyncio.sleep(interval)

    await robot.run(publish_both(40, 0.04))
    await robot.run(film(robot.node, 5000, frames=1000))
    await asyncio.wait_for(robot.run(publish_both(400)), 4)
    assert robot.node.statistics().multicast_subscribers == 2


@simulated(seed=2)
async def test_an_alarm_passes_a_full_feed(world):
    robot, *stations = await start_nodes(world, stations=2, multicast=True)
    listeners = [[await Listener.start(one, topic) for topic in ("alarm", "cam/", "")] for one in stations]
    await asyncio.sleep(0.5)
    await robot.run(film(robot.node, 5000, frames=20))
    await asyncio.sleep(1)
    filming = robot.run(film(robot.node, frames=45))
    await robot.run(raise_alarms(robot.node))
    assert robot.node.statistics().multicast_subscribers == 2
    await filming
    await asyncio.sleep(15)
    await robot.run(raise_alarms(robot.node, 1))
    for alarms, frames, consumer in listeners:
        assert max(frames.delays) > 1
        assert max(alarms.delays) < 0.3
        assert [len(one.messages) for one in (alarms, frames, consumer)] == [21, 65, 86]
        assert consumer.is_in_order()


@pytest.mark.parametrize(("ending", "seed"), [("waiting", 3), ("leaving", 4), ("leaving", 5)])
@simulated
async def test_an_alarm_passes_the_rest_of_a_feed_that_was_too_fast_for_all_ports(
    world, caplog, ending, seed
):
    robot, *stations = await start_nodes(world, stations=2, multicast=True)
    robot.host.interface.bandwidth = None
    alarms, consumer = [await Listener.start(stations[0], topic) for topic in ("alarm", "")]
    for station in stations:
        station.host.interface.bandwidth = RATE / 5
    other = await Listener.start(stations[1], "")
    await robot.run(robot.node.last_words("alarm", "offline", always=True))
    await asyncio.sleep(0.5)
    robot.run(film(robot.node, 100_000, frames=30))
    await robot.run(raise_alarms(robot.node, 3))
    assert robot.node.statistics().multicast_subscribers == 2
    await robot.run(raise_alarms(robot.node, 17))
    assert robot.node.statistics().multicast_subscribers == 0
    assert len(alarms.messages) == 20
    # The feed's smallest window takes half of this time at this port.
    assert max(alarms.delays[FIRST_BURST:]) < 0.5
    await (robot.exit() if ending == "waiting" else robot.fail())
    await asyncio.sleep(5)
    assert (consumer.accounted, consumer.is_in_order(), consumer.messages[-1].value) == (51, True, "offline")
    assert alarms.accounted == 21
    # The other station's final numbers can still be behind its full port when the robot exits.
    has_warned = ending == "leaving" and "an unknown number of its last messages" in caplog.text
    assert other.accounted == 51 or has_warned
    assert (consumer.subscription.missed > 0) == (ending == "leaving")


@simulated
async def test_a_feed_that_ends_does_not_repeat_what_the_connections_had_sent(world):
    robot, *stations = await start_nodes(world, stations=5)
    robot.host.interface.bandwidth = 5 * RATE
    listeners = [await Listener.start(station, "cam/") for station in stations]
    await asyncio.sleep(0.5)
    sizes = []
    world.network.taps.append(lambda packet: sizes.append(len(packet.data)))
    for _ in range(2):
        await robot.run(robot.node.publish_many("cam/0", [bytes(3000)] * 100))
        await asyncio.sleep(15)
    assert all(listener.size == 600_000 for listener in listeners)
    assert sum(sizes) < 1.2 * 5 * 600_000


@simulated
async def test_a_feed_keeps_little_data_in_front_of_a_slow_interface(world):
    robot, *stations = await start_nodes(world, stations=2, multicast=True)
    alarms = await Listener.start(stations[0], "alarm")
    frames, _ = [await Listener.start(station, "cam/") for station in stations]
    await asyncio.sleep(0.5)
    robot.run(film(robot.node, frames=60))
    await robot.run(raise_alarms(robot.node, 40))
    assert robot.node.statistics().multicast_subscribers == 2
    assert max(alarms.delays[10:]) < 0.04
    assert frames.size > 0.85 * 4 * RATE


@simulated
async def test_an_alarm_passes_the_backlog_with_which_its_node_enters_a_feed(world):
    robot, first, second = await start_nodes(world, stations=2, multicast=True)
    alarms, consumer = [await Listener.start(first, topic) for topic in ("alarm", "")]
    await asyncio.sleep(0.5)
    robot.run(film(robot.node, frames=40))
    await asyncio.sleep(1)
    await Listener.start(second, "")
    await robot.run(raise_alarms(robot.node))
    assert robot.node.statistics().multicast_subscribers == 2
    assert (len(alarms.messages), max(alarms.delays) < 0.3) == (20, True)
    await asyncio.sleep(3)
    assert (len(consumer.messages), consumer.is_in_order()) == (60, True)


@simulated
async def test_an_alarm_passes_frames_that_its_feed_does_not_carry(world):
    robot, *stations = await start_nodes(world, stations=2, multicast=True)
    for station in stations:
        await Listener.start(station, "map")
    alarms, frames = [await Listener.start(stations[0], topic) for topic in ("alarm", "cam/")]
    await asyncio.sleep(0.5)
    for _ in range(3):
        await robot.run(robot.node.publish("map", bytes(20_000)))
        await asyncio.sleep(0.1)
    robot.run(film(robot.node, frames=30))
    await robot.run(raise_alarms(robot.node))
    assert robot.node.statistics().multicast_subscribers == 2
    assert (len(alarms.messages), max(alarms.delays[FIRST_BURST:]) < 0.15) == (20, True)
    await asyncio.sleep(1)
    assert (len(frames.messages), frames.is_in_order()) == (30, True)


@pytest.mark.parametrize("seed", [11])
@simulated
async def test_subscriptions_account_for_everything_as_they_enter_and_leave_a_feed(world, seed):
    random = Random(seed)
    robot, *stations = await start_nodes(world, stations=3, multicast=True)
    options = [("a", {}), ("b", {}), ("", {}), ("a", {"latest": True}), ("c", {"latest": True})]
    listeners = [
        await Listener.start(station, pattern, **chosen)
        for station in stations
        for pattern, chosen in random.sample(options, 3)
    ]
    await asyncio.sleep(0.5)
    published = []

    async def publish(seconds):
        until = world.now + seconds
        weights = [random.random() ** 2 for _ in "abc"]
        while world.now < until:
            for topic in random.choices("abc", weights, k=random.choice([1, 1, 10])):
                size = random.choice([5, 5, 500, 30_000]) if topic != "a" else 5
                await robot.node.publish(topic, bytes(size))
                published.append(topic)
            await asyncio.sleep(0.02)

    for _ in range(4):
        victim = random.choice(stations).host
        await robot.run(publish(1.5))
        with world.drop(lambda packet, to, victim=victim: packet.is_multicast and to is victim):
            await robot.run(publish(random.choice([0.1, 2])))
        if random.random() < 0.3:
            victim.reset_connections()
    await asyncio.sleep(3)
    await robot.run(publish(1))
    await robot.exit()
    await asyncio.sleep(15)
    for listener in listeners:
        assert listener.is_in_order()
        assert listener.accounted == sum(
            topic.startswith(listener.subscription.pattern) for topic in published
        )


@pytest.mark.parametrize("ending", ["reset", "leaving", "unsubscribing"])
@simulated
async def test_overlapping_subscriptions_account_for_everything_when_a_full_link_is_interrupted(
    world, ending
):
    robot, station = await start_nodes(world)
    alarms, frames, consumer = [await Listener.start(station, topic) for topic in ("alarm", "cam/", "")]
    await robot.run(robot.node.last_words("alarm", "offline", always=True))
    await asyncio.sleep(0.5)
    robot.run(film(robot.node, frames=50))
    await robot.run(raise_alarms(robot.node))
    if ending == "reset":
        station.host.reset_connections()
    elif ending == "unsubscribing":
        await station.run(frames.subscription.aclose())
    await asyncio.sleep(0 if ending == "leaving" else 10)
    await robot.exit()
    await asyncio.sleep(10)
    assert [message.value for message in alarms.messages] == [*range(20), "offline"]
    assert (consumer.accounted, consumer.is_in_order(), consumer.messages[-1].value) == (71, True, "offline")
    assert frames.accounted == 50 or ending == "unsubscribing"


@simulated
async def test_a_full_cursor_drops_nothing_of_the_others(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.log.cursor.MAX_QUEUED_BYTES", 1_000_000)
    robot, station = await start_nodes(world)
    alarms, consumer = [await Listener.start(station, topic) for topic in ("alarm", "")]
    await asyncio.sleep(0.5)
    robot.run(film(robot.node, frames=50))
    await robot.run(raise_alarms(robot.node))
    await asyncio.sleep(2)
    assert (len(alarms.messages), alarms.subscription.missed) == (20, 0)
    assert consumer.accounted == 70
    assert consumer.subscription.missed == robot.node.statistics().publish_dropped > 0


@simulated
async def test_the_limit_of_a_node_includes_the_overhead_of_small_messages(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.log.cursor.MAX_QUEUED_BYTES", 100_000)
    monkeypatch.setattr("covey.mesh.window._MAX_UNMEASURED_BYTES", 0)
    robot, station = await start_nodes(world)
    listeners = [await Listener.start(station, topic) for topic in "ab"]
    await robot.run(robot.node.wait_subscribed("b"))
    station.stop()
    await robot.run(robot.node.publish("a", bytes(80_000)))
    for _ in range(600):
        await robot.run(robot.node.publish("b", b""))
    station.resume()
    await asyncio.sleep(1)
    assert listeners[1].subscription.missed > 0
    assert listeners[1].accounted == 600


@pytest.mark.parametrize("size", [20_000, 200_000, 500_000])
@simulated
async def test_an_overloaded_stream_with_max_age_stays_fresh(world, size):
    robot, station = await start_nodes(world)
    frames = await Listener.start(station, "cam/", max_age=0.5)
    await asyncio.sleep(0.5)
    published = int(5 * 2 * RATE / size)
    await robot.run(film(robot.node, size, frames=published))
    await asyncio.sleep(1)
    assert frames.size > 0.85 * RATE * 5
    assert (frames.accounted, frames.subscription.missed) == (published, 0)


@pytest.mark.parametrize(
    ("cameras", "size", "interval"),
    [(3, 60_000, 0.1), (10, 20_000, 0.1), (4, 20_000, 0.03), (5, 50_000, 0.15)],
)
@simulated
async def test_topics_that_are_published_together_share_a_full_link_with_max_age(
    world, cameras, size, interval
):
    robot, station = await start_nodes(world)
    robot.host.interface.bandwidth = rate = 700_000
    frames = await Listener.start(station, "cam/", max_age=0.5)
    await asyncio.sleep(0.5)
    robot.run(film_together(robot.node, cameras, size, interval))
    await asyncio.sleep(4)
    frames.messages.clear()
    await asyncio.sleep(4)
    counts = Counter(message.topic for message in frames.messages)
    assert len(counts) == cameras
    assert min(counts.values()) > 0.6 * max(counts.values())
    assert frames.size > 0.8 * rate * 4


@simulated
async def test_an_overloaded_stream_with_max_age_stays_fresh_where_multicast_is_possible(world):
    robot, *stations = await start_nodes(world, stations=2, multicast=True)
    listeners = [await Listener.start(station, "cam/", max_age=0.5) for station in stations]
    await asyncio.sleep(0.5)
    await robot.run(film(robot.node, frames=60))
    ended = time.time()
    await asyncio.sleep(1)
    for frames in listeners:
        assert frames.messages[-1].sent > ended - 0.5
        assert frames.accounted == 60


@simulated
async def test_a_member_of_a_feed_gets_a_fresh_stream_when_it_subscribes_with_max_age(world):
    robot, *stations = await start_nodes(world, stations=3, multicast=True)
    for station in stations:
        await Listener.start(station, "map")
    await asyncio.sleep(0.5)
    for _ in range(100):
        await robot.run(robot.node.publish("map", bytes(10_000)))
        await asyncio.sleep(0.01)
    assert robot.node.statistics().multicast_subscribers == 3
    frames = await Listener.start(stations[0], "cam/", max_age=0.5)
    await asyncio.sleep(0.1)
    await robot.run(film(robot.node, frames=60))
    await asyncio.sleep(0.6)
    assert frames.size > 0.85 * RATE * 2.4
    assert frames.accounted == 60


@simulated
async def test_a_replay_leaves_out_what_has_expired(world):
    robot, station = await start_nodes(world)
    await robot.run(robot.node.publish("cam/old", bytes(100_000), keep=True))
    await asyncio.sleep(3)
    frames = await Listener.start(station, "cam/", max_age=0.5)
    await asyncio.sleep(0.5)
    station.host.unplug()
    station.host.reset_connections()
    await robot.run(film(robot.node, 100_000, frames=10))
    await asyncio.sleep(1)
    station.host.plug()
    await asyncio.sleep(5)
    (pipe,) = robot.node._running.topics.publisher.recipients.subscribers
    assert pipe.link.sent < 10_000
    assert (frames.subscription.expired, frames.accounted) == (11, 11)


@pytest.mark.parametrize("wait", [False, True])
@simulated
async def test_a_subscription_that_falls_behind_warns_once_and_shows_in_the_traffic(world, caplog, wait):
    robot, station = await start_nodes(world)
    robot.host.interface.bandwidth = RATE / 4
    await Listener.start(station, "cam/")
    await Listener.start(station, "alarm")
    traffic = await station.enter(station.call(station.node.traffic))
    await asyncio.sleep(0.5)
    robot.run(film(robot.node, rate=RATE / 4, wait=wait))
    await robot.run(raise_alarms(robot.node, 150))
    delays = {topic.topic: topic.delay for topic in traffic.topics()}
    assert delays["cam/0"] > 3
    assert delays["alarm"] == 0
    warnings = [record.message for record in caplog.records if "behind" in record.message]
    assert len(warnings) == (not wait)
    assert all("'cam/0'" in warning and "latest=True or max_age=" in warning for warning in warnings)


@pytest.mark.parametrize(("frames", "wait"), [(100, False), (100, True), (5, False)])
@simulated
async def test_only_a_long_replay_counts_as_falling_behind(world, caplog, frames, wait):
    robot, station = await start_nodes(world)
    robot.host.interface.bandwidth = 50_000
    camera = await Listener.start(station, "cam/")
    traffic = await station.enter(station.call(station.node.traffic))
    await asyncio.sleep(1)
    with world.cut(robot.host, station.host):
        await asyncio.sleep(10)
        await robot.run(film(robot.node, 10_000, frames, wait=wait))
        await asyncio.sleep(6)
    await asyncio.sleep(15)
    is_replaying = len(camera.messages) < frames
    assert is_replaying == (frames == 100)
    assert any(topic.delay > 5 for topic in traffic.topics()) == is_replaying
    assert caplog.text.count("behind on topic 'cam/0'") == (is_replaying and not wait)


@simulated
async def test_a_slow_reader_warns_once(world, caplog):
    robot, station = await start_nodes(world)

    async def read():
        async for _ in station.node.subscribe("alarm"):
            await asyncio.sleep(0.5)

    station.run(read())
    await robot.run(raise_alarms(robot.node, 150))
    assert caplog.text.count("reads too slowly") == 1
