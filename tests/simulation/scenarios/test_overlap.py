"""A plain subscription stays current next to those with `latest` or `max_age`, if one copy fits the link."""

import asyncio
from itertools import cycle

import pytest

from tests.simulation import simulated
from tests.simulation.cameras import Listener, film_together, raise_alarms

pytestmark = pytest.mark.integration


async def repeat(node, topic, size, interval, **options):
    while True:
        await node.publish(topic, bytes(size), **options)
        await asyncio.sleep(interval)


async def start_station(world, lan):
    """Start a node whose process is some seconds old, so that its subscriptions look back and begin behind."""
    station = await world.host("station", lan).start_node()
    station.started_at -= 3
    return station


async def start_late_station(world, rate, publish):
    """Return a robot that runs `publish(node)` behind a slow link, and a station that starts some seconds later."""
    lan = world.link()
    robot = await world.host("robot", lan).start_node()
    robot.host.interface.bandwidth = rate
    robot.run(publish(robot.node))
    await asyncio.sleep(3)
    return robot, await start_station(world, lan)


async def join_filming(world, rate, load, cameras, size, viewers):
    """Return a consumer and its viewers, which start behind because the cameras are already running."""
    interval = cameras * size / (load * rate)
    _, station = await start_late_station(
        world, rate, lambda node: film_together(node, cameras, size, interval)
    )
    return [await Listener.start(station, "cam/", **options) for options in ({}, *viewers)]


@pytest.mark.parametrize(
    ("cameras", "size", "viewers"),
    [
        (1, 24_000, [{"latest": True}]),
        (1, 3000, [{"max_age": 0.5}]),
        (3, 20_000, [{"latest": True}]),
        (1, 24_000, [{"latest": True}, {"max_age": 0.5}]),
    ],
)
@simulated
async def test_a_consumer_catches_up_next_to_viewers_if_one_copy_fits(world, cameras, size, viewers):
    listeners = await join_filming(world, 400_000, 0.6, cameras, size, viewers)
    await asyncio.sleep(6)
    consumer = listeners[0]
    assert consumer.delays[-1] > 0.5
    assert all(viewer.size > 0.05 * consumer.size for viewer in listeners)
    await asyncio.sleep(12)
    for listener in listeners:
        listener.messages.clear()
    await asyncio.sleep(3)
    assert consumer.delays[-1] < 0.3
    assert consumer.subscription.missed == 0
    assert all(viewer.size == consumer.size for viewer in listeners)


@pytest.mark.parametrize(
    ("rate", "load", "cameras", "size", "viewers", "seconds"),
    [
        (400_000, 0.84, 1, 24_000, [{"latest": True}, {"max_age": 0.5}], 70),
        (400_000, 0.87, 1, 16_600, [{"max_age": 0.5}], 90),
        (2_500_000, 0.7, 1, 1_000_000, [{"latest": True}], 22),
        (2_500_000, 0.7, 3, 400_000, [{"latest": True}], 22),
    ],
)
@simulated
async def test_a_consumer_catches_up_on_a_nearly_full_link(
    world, rate, load, cameras, size, viewers, seconds
):
    listeners = await join_filming(world, rate, load, cameras, size, viewers)
    await asyncio.sleep(seconds)
    for listener in listeners:
        assert listener.messages
        listener.messages.clear()
    await asyncio.sleep(3)
    consumer = listeners[0]
    assert consumer.delays[-1] < 0.1 + 1.1 * cameras * size / rate
    assert all(viewer.size == consumer.size for viewer in listeners)


LATEST = ("cam/", {"latest": True})
FRESH = ("cam/", {"max_age": 0.5})
PATIENT = ("cam/", {"max_age": 30})


@pytest.mark.parametrize(
    ("front_size", "rear_size", "consumed", "viewed"),
    [
        (46_000, 18_000, ["cam/front"], [LATEST]),
        (46_000, 18_000, ["cam/front"], [FRESH]),
        (46_000, 18_000, ["cam/front"], [("cam/", {"max_age": 5})]),
        (31_000, 43_000, ["cam/front"], [("cam/", {"max_age": 5})]),
        (22_000, 26_000, ["cam/front"], [PATIENT, PATIENT]),
        (29_000, 19_000, ["cam/front"], [PATIENT, ("", {"max_age": 5}), LATEST]),
        (30_000, 30_000, ["cam/front", "cam/rear"], [LATEST]),
        (30_000, 30_000, ["cam/front", "cam/rear"], [PATIENT]),
        (
            30_000,
            30_000,
            ["cam/front"],
            [PATIENT, ("cam/rear", {"latest": True})],
        ),
        (30_000, 30_000, ["cam/"], [PATIENT, LATEST, LATEST]),
        (42_000, 20_000, ["cam/front"], [("cam/", {"max_age": 5}), ("cam/rear", {"latest": True})]),
        (42_000, 9000, ["cam/front", "cam/rear"], [PATIENT, ("cam/front", {"latest": True})]),
        # Small messages of both topics form one batch, which the consumer cannot share.
        (15_000, 15_500, ["cam/rear"], [LATEST, *[("", {"max_age": age}) for age in (1, 2, 3, 4, 5)]]),
        # The link cannot carry what the viewer wants.
        (46_000, 60_000, ["cam/front"], [PATIENT]),
    ],
)
@simulated
async def test_consumers_catch_up_next_to_any_viewers(world, front_size, rear_size, consumed, viewed):
    async def film_both(node):
        while True:
            await node.publish("cam/front", bytes(front_size))
            await node.publish("cam/rear", bytes(rear_size))
            await asyncio.sleep(0.2)

    _, station = await start_late_station(world, 400_000, film_both)
    consumers = [await Listener.start(station, pattern) for pattern in consumed]
    viewers = [await Listener.start(station, pattern, **options) for pattern, options in viewed]
    await asyncio.sleep(30)
    for viewer in viewers:
        viewer.messages.clear()
    await asyncio.sleep(3)
    for consumer in consumers:
        assert consumer.delays[-1] < 0.7
        assert consumer.longest_gap < 3
        assert consumer.subscription.missed == 0
    assert all(viewer.messages for viewer in viewers)
    assert {message.topic for message in viewers[0].messages} == {"cam/front", "cam/rear"}


@pytest.mark.parametrize("closed", [0, 1, 2])
@simulated
async def test_the_others_go_on_when_a_subscription_closes_while_viewers_yield(world, closed):
    _, station = await start_late_station(world, 400_000, lambda node: film_together(node, 1, 24_000, 0.1))
    listeners = [
        await Listener.start(station, pattern, **options)
        for pattern, options in [("cam/", {}), LATEST, FRESH]
    ]
    await asyncio.sleep(5)
    assert listeners[0].delays[-1] > 0.7
    await station.run(listeners.pop(closed).subscription.aclose())
    await asyncio.sleep(15)
    for listener in listeners:
        assert listener.delays[-1] < 0.7
        assert listener.longest_gap < 2


@simulated
async def test_a_light_plain_subscription_does_not_wait_for_the_backlog_of_a_wide_viewer(world):
    robot, station = await start_late_station(
        world, 400_000, lambda node: film_together(node, 1, 24_000, 0.075)
    )
    await Listener.start(station, "", max_age=5)
    alarms = await Listener.start(station, "alarm")
    robot.run(raise_alarms(robot.node, 1000))
    await asyncio.sleep(5)
    station.host.unplug()
    await asyncio.sleep(3)
    station.host.plug()
    await asyncio.sleep(3)
    alarms.delays.clear()
    await asyncio.sleep(4)
    assert max(alarms.delays) < 0.3
    assert alarms.subscription.missed == 0


@pytest.mark.parametrize(("load", "max_gap"), [(0.86, 2.2), (0.94, 0.5)])
@simulated
async def test_a_viewer_stays_fresh_whether_or_not_its_consumer_can_catch_up(world, load, max_gap):
    consumer, viewer = await join_filming(world, 400_000, load, 1, 24_000, [{"latest": True}])
    await asyncio.sleep(5)
    viewer.delays.clear()
    viewer.arrivals.clear()
    await asyncio.sleep(25)
    assert consumer.delays[-1] > 0.8
    assert max(viewer.delays) < 0.5
    assert viewer.longest_gap < max_gap


@simulated
async def test_a_viewer_of_small_messages_yields_without_long_pauses(world):
    lan = world.link()
    robot = await world.host("robot", lan).start_node()
    robot.host.interface.bandwidth = 1_000_000
    robot.run(film_together(robot.node, 1, 50_000, 0.066))
    robot.run(repeat(robot.node, "drive", 4000, 0.05))
    await asyncio.sleep(3)
    station = await start_station(world, lan)
    consumer = await Listener.start(station, "")
    await Listener.start(station, "cam/", latest=True)
    commands = await Listener.start(station, "drive", max_age=0.5)
    await asyncio.sleep(4)
    commands.arrivals.clear()
    await asyncio.sleep(10)
    assert 1 < consumer.delays[-1] < 3
    assert commands.longest_gap < 0.5


@simulated
async def test_many_light_viewers_do_not_leave_a_consumer_ever_further_behind(world):
    lan = world.link()
    robot = await world.host("robot", lan).start_node()
    robot.host.interface.bandwidth = 400_000
    robot.run(film_together(robot.node, 40, 17_000, 2.4))
    await asyncio.sleep(3)
    station = await start_station(world, lan)
    for camera in range(40):
        await Listener.start(station, f"cam/{camera}", exact=True, latest=True)
    consumer = await Listener.start(station, "cam/")
    await asyncio.sleep(70)
    assert consumer.delays[-1] < 6


@simulated
async def test_a_light_viewer_never_yields_to_its_consumer(world):
    lan = world.link()
    robot = await world.host("robot", lan).start_node()
    robot.host.interface.bandwidth = 400_000
    robot.run(film_together(robot.node, 1, 24_000, 0.07))
    await asyncio.sleep(3)
    station = await start_station(world, lan)
    consumer = await Listener.start(station, "")
    await Listener.start(station, "cam/", latest=True)
    alarms = await Listener.start(station, "alarm", max_age=0.5)
    await asyncio.sleep(2)
    await robot.run(raise_alarms(robot.node, 80))
    assert consumer.delays[-1] > 1
    assert len(alarms.messages) == 80
    assert max(alarms.delays) < 0.2


async def fall_behind(world, streams, viewed):
    """Return a consumer of `robot/` and some viewers, after an outage. A stream is a topic, a size and an interval."""

    async def publish(node):
        await asyncio.gather(*(repeat(node, *stream) for stream in streams))

    _, station = await start_late_station(world, 200_000, publish)
    listeners = [await Listener.start(station, "robot/")]
    listeners += [await Listener.start(station, pattern, **options) for pattern, options in viewed]
    await asyncio.sleep(10)
    station.host.unplug()
    await asyncio.sleep(8)
    station.host.plug()
    return listeners


@pytest.mark.parametrize(
    ("streams", "patterns"),
    [
        ([("robot/cam", 9000, 0.1), ("robot/map", 500_000, 10)], ["robot/cam", "robot/map"]),
        (
            [("robot/cam", 16_000, 0.2), *[(f"robot/map{floor}", 480_000, 30) for floor in range(4)]],
            ["robot/"],
        ),
    ],
)
@simulated
async def test_a_consumer_catches_up_next_to_a_viewer_of_rare_large_messages(world, streams, patterns):
    consumer, *_ = await fall_behind(world, streams, [(pattern, {"latest": True}) for pattern in patterns])
    await asyncio.sleep(150)
    consumer.delays.clear()
    await asyncio.sleep(30)
    assert min(consumer.delays) < 3


@simulated
async def test_a_large_message_does_not_silence_the_small_ones_of_a_light_viewer(world):
    streams = [("robot/cam", 26_000, 0.2), ("robot/plan/pose", 50, 0.1), ("robot/plan/path", 300_000, 40)]
    viewed = [("robot/cam", {"latest": True}), ("robot/plan/", {"latest": True})]
    consumer, _, plan = await fall_behind(world, streams, viewed)
    await asyncio.sleep(15)
    plan.arrivals.clear()
    await asyncio.sleep(30)
    assert consumer.delays[-1] > 1
    assert plan.longest_gap < 6


@pytest.mark.parametrize(
    ("streams", "max_age"),
    [
        ([("robot/cam", 14_000, 0.1), ("robot/drive", 80_000, 10)], 3),
        ([("robot/cam", 9000, 0.1), ("robot/drive", 450, 0.05), ("lidar", 6000, 0.1)], 0.6),
    ],
    ids=["in bursts", "next to other traffic"],
)
@simulated
async def test_a_viewer_of_a_twentieth_of_the_link_counts_as_light(world, streams, max_age):
    viewed = [
        ("robot/cam", {"latest": True}),
        ("lidar", {"latest": True}),
        ("robot/drive", {"max_age": max_age}),
    ]
    consumer, *_, commands = await fall_behind(world, streams, viewed)
    await asyncio.sleep(15)
    lost = commands.accounted - len(commands.messages)
    size = commands.size
    await asyncio.sleep(30)
    assert consumer.delays[-1] > 1
    assert commands.accounted - len(commands.messages) == lost
    assert commands.size - size >= 240_000


@pytest.mark.parametrize(("sensor_size", "all_fit"), [(700, True), (1500, False)])
@simulated
async def test_many_small_viewers_do_not_take_the_share_of_the_others(world, sensor_size, all_fit):
    async def measure(node):
        for sensor in cycle(range(50)):
            await node.publish(f"sensor/{sensor}", bytes(sensor_size))
            await asyncio.sleep(0.02)

    robot, station = await start_late_station(
        world, 400_000, lambda node: film_together(node, 1, 24_000, 0.1)
    )
    robot.run(measure(robot.node))
    robot.run(repeat(robot.node, "drive", 400, 0.05))
    consumer = await Listener.start(station, "")
    for sensor in range(50):
        await Listener.start(station, f"sensor/{sensor}", exact=True, latest=True)
    camera = await Listener.start(station, "cam/", latest=True)
    commands = await Listener.start(station, "drive", max_age=0.5)
    await asyncio.sleep(5)
    expired = commands.subscription.expired
    await asyncio.sleep(10)
    assert consumer.delays[-1] > 0.7
    assert camera.longest_gap < (3 if all_fit else 9)
    if all_fit:
        assert commands.subscription.expired == expired


@simulated
async def test_a_consumer_of_less_than_half_of_the_link_never_waits_for_viewers(world):
    robot, station = await start_late_station(world, 400_000, lambda node: repeat(node, "drive", 5000, 0.05))
    consumer = await Listener.start(station, "drive")
    for options in ({"max_age": 5}, {"latest": True}, {"max_age": 2}):
        await Listener.start(station, "", **options)
    await asyncio.sleep(10)
    robot.run(repeat(robot.node, "map", 2_000_000, 20))
    consumer.delays.clear()
    await asyncio.sleep(35)
    assert max(consumer.delays) < 0.5


@simulated
async def test_viewers_of_a_topic_that_is_not_consumed_never_yield(world):
    robot, station = await start_late_station(
        world, 400_000, lambda node: repeat(node, "cam/0", 24_000, 0.085)
    )
    robot.run(repeat(robot.node, "drive", 2400, 0.05))
    consumer = await Listener.start(station, "cam/")
    await Listener.start(station, "", latest=True)
    commands = await Listener.start(station, "drive", max_age=0.5)
    await asyncio.sleep(3)
    expired = commands.subscription.expired
    await asyncio.sleep(8)
    assert consumer.delays[-1] > 0.7
    assert commands.subscription.expired == expired


@simulated
async def test_a_viewer_keeps_most_messages_next_to_an_upload_in_parts(world):
    async def upload(node):
        while True:
            for _ in range(40):
                await node.publish("robot/log", bytes(50_000), wait=True)
            await node.flush(timeout=100)

    robot, station = await start_late_station(
        world, 200_000, lambda node: repeat(node, "robot/cam", 4000, 0.1)
    )
    await Listener.start(station, "robot/")
    viewer = await Listener.start(station, "robot/cam", max_age=0.5)
    await asyncio.sleep(10)
    robot.run(upload(robot.node))
    await asyncio.sleep(20)
    viewer.messages.clear()
    await asyncio.sleep(40)
    assert len(viewer.messages) > 200


@pytest.mark.parametrize(("interval", "fits"), [(0.1, True), (0.01, False)])
@simulated
async def test_backpressure_stops_neither_a_consumer_nor_its_viewer(world, monkeypatch, interval, fits):
    monkeypatch.setattr("covey.mesh.topics.log.budget._THROTTLING_BYTES", 100_000)
    _, station = await start_late_station(
        world, 400_000, lambda node: repeat(node, "cam/0", 24_000, interval, wait=True)
    )
    consumer = await Listener.start(station, "cam/")
    viewer = await Listener.start(station, "cam/", latest=True)
    await asyncio.sleep(40)
    viewer.messages.clear()
    await asyncio.sleep(10)
    assert (consumer.delays[-1] < 0.3) == fits
    assert viewer.size > 0.2 * 400_000 * 10
