"""Connections to a publisher break at every step of a catch-up, and no gap goes uncounted."""

import asyncio
import gc
from contextlib import suppress
from copy import copy
from itertools import chain, pairwise
from math import inf

import pytest
from msgspec.structs import replace

import covey
from covey.mesh.topics.subscribing.connection import CLOCK_INTERVAL
from tests.marks import further_seeds_repeat
from tests.mesh.topics.ends import connected_subscribers
from tests.simulation import TCP, simulated
from tests.simulation.explorer.layouts import limits
from tests.simulation.meshes import HELLO, HELLO_SIZE, is_hello, watch_hellos
from tests.simulation.world.tcp import RESET
from tests.waiting import until

pytestmark = pytest.mark.integration

LONG_OUTAGE = 200
"""Seconds of an outage that is not replayed in full."""


async def start_slow_subscriber(world, lan):
    """Start a node that makes each publisher of a burst use all its time for closing."""
    slow = await world.host("slow", lan).start_node()
    slow.host.interface.bandwidth = 100_000
    await slow.enter(slow.call(slow.node.subscribe, "t"))


async def publish_burst(node):
    """Publish more than the slow subscriber can receive while the node closes."""
    for _ in range(30):
        await node.publish("t", bytes(200_000))


async def listen(process, pattern, **options):
    subscription, received = process.call(process.node.subscribe, pattern, **options), []
    await process.enter(process.call(subscription.on_message, received.append))
    return subscription, received


class Pair:
    """A publisher of numbers on two topics, and a subscriber."""

    @classmethod
    async def start(cls, world, size=0, interval=0.2, **options):
        self, lan = cls(), world.link()
        self.world, self.count, self.size, self.streams = world, 0, size, []
        self.publisher = await world.host("publisher", lan).start_node(**options)
        self.publisher.run(self._publish_forever(interval))
        await asyncio.sleep(4)
        self.subscriber = await world.host("subscriber", lan).start_node()
        return self

    async def publish(self, count=1):
        for _ in range(count):
            number, self.count = self.count, self.count + 1
            await self.publisher.node.publish(f"t/{number % 2}", [number // 2, bytes(self.size)])

    async def _publish_forever(self, interval):
        while True:
            await self.publish()
            await asyncio.sleep(interval)

    def subscribe(self):
        async def read():
            async with self.subscriber.node.subscribe("t/").on_message(received.append):
                await self.subscriber.node.forever()

        self.streams.append(received := [])
        self.subscriber.run(read())
        return received

    def has_hello(self, packet):
        return packet.process is self.subscriber and is_hello(packet)

    async def outage(self, seconds):
        self.subscriber.host.unplug()
        await asyncio.sleep(seconds)
        self.subscriber.host.plug()

    async def check(self, timeout=60):
        """Wait for current messages, check that each gap was reported, and return how many were lost."""
        newest = self.count // 2
        await until(
            lambda: all(stream and stream[-1].value[0] > newest + 1 for stream in self.streams),
            interval=0.5,
            timeout=timeout,
        )
        lost = 0
        for stream in self.streams:
            for topic in ("t/0", "t/1"):
                for before, after in pairwise(message for message in stream if message.topic == topic):
                    assert after.value[0] - before.value[0] - 1 == after.missed
                    lost += after.missed
        return lost


@pytest.mark.parametrize(("subscriptions", "received"), [(1, 1), (2, 10)])
@pytest.mark.parametrize(("outage", "is_replayed"), [(12, True), (LONG_OUTAGE, False)])
@simulated
async def test_an_outage_in_the_first_catch_up_is_replayed_or_counted(
    world, subscriptions, received, outage, is_replayed
):
    pair = await Pair.start(world, size=20_000)
    pair.subscriber.host.interface.bandwidth = 1e6
    streams = [pair.subscribe() for _ in range(subscriptions)]
    await until(lambda: sum(map(len, streams)) >= received, interval=0.001)
    await pair.outage(outage)
    assert (await pair.check() == 0) == is_replayed


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_session_survives_a_connection_that_breaks_right_after_its_hello(world):
    pair = await Pair.start(world)
    pair.subscribe()
    await asyncio.sleep(3)
    await pair.outage(LONG_OUTAGE)
    cut = []

    def truncate_after_hello(packet):
        if not cut and pair.has_hello(packet):
            cut.append(packet.source)
            packet.data = packet.data[: packet.data.index(HELLO) + HELLO_SIZE]

    def follows_hello(packet, _):
        return packet.source in cut and packet.data and HELLO not in packet.data

    world.network.taps.append(truncate_after_hello)
    with world.drop(follows_hello):
        await until(lambda: cut, interval=0.001)
        await asyncio.sleep(0.01)
        pair.publisher.host.reset_connections()
    assert await pair.check() > 0


@pytest.mark.parametrize("withheld", range(10, 130, 20))
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_subscription_gets_no_live_message_before_its_replay(world, withheld):
    """The end of the requests is late, so one subscription can be live while the others are still unknown."""
    pair = await Pair.start(world, size=20_000, interval=0.1)
    pair.subscriber.host.interface.bandwidth = 1e6
    streams = [pair.subscribe() for _ in range(3)]
    await until(lambda: all(streams), interval=0.001)

    def split(packet):
        if pair.has_hello(packet):
            world.network.taps.remove(split)
            rest = copy(packet)
            packet.data, rest.data = packet.data[:-withheld], packet.data[-withheld:]
            rest.header = replace(packet.header, sequence=packet.header.sequence + len(packet.data))
            world.loop.schedule(world.loop.now + 0.3, world.network.send, packet.sender, rest)

    world.network.taps.append(split)
    pair.subscriber.host.reset_connections()
    pair.subscriber.host.interface.bandwidth = None
    await asyncio.sleep(3)
    assert split not in world.network.taps
    assert await pair.check() == 0


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_the_late_hello_of_a_replaced_connection_does_not_take_the_session_back(world):
    pair, held = await Pair.start(world), []
    pair.subscribe()
    await asyncio.sleep(3)

    def is_held(packet, _):
        if not held and pair.has_hello(packet):
            held.append((packet.source, packet.destination))
        return (packet.source, packet.destination) in held

    world.delay(3, is_held)
    pair.publisher.host.reset_connections()
    await until(lambda: held, interval=0.001)
    pair.subscriber.call(
        pair.subscriber.node._running.topics._subscribing.reconnect_peer, pair.publisher.node.uuid
    )
    await asyncio.sleep(2.9)
    await pair.outage(LONG_OUTAGE)
    assert await pair.check() > 0


async def overflow(pair):
    """Publish more than the subscriber's queue holds, faster than its port carries it."""
    pair.subscribe()
    await asyncio.sleep(3)
    pair.subscriber.host.interface.bandwidth = 2e5
    await pair.publisher.run(pair.publish(400))
    assert pair.publisher.node.statistics().publish_dropped > 50


@simulated
async def test_dropped_messages_count_once_whether_or_not_a_reconnect_replays_them(world):
    with limits(world, tight=True):
        pair = await Pair.start(world, size=5000, interval=25)
        await overflow(pair)
        await asyncio.sleep(12)
        pair.subscriber.host.reset_connections()
        await asyncio.sleep(5)
        assert 0 < await pair.check(200) <= pair.publisher.node.statistics().publish_dropped


@simulated
async def test_messages_dropped_before_another_subscription_do_not_hide_later_losses(world):
    with limits(world, tight=True):
        pair = await Pair.start(world, size=5000, interval=0.5)
        await overflow(pair)
        await pair.subscriber.enter(pair.subscriber.node.subscribe("other"))
        await asyncio.sleep(12)
        dropped = await pair.check()
        await pair.outage(LONG_OUTAGE)
        assert await pair.check() > dropped


@simulated
async def test_messages_dropped_before_a_subscription_began_are_not_its_loss(world):
    with limits(world, tight=True):
        pair = await Pair.start(world, size=5000, interval=25)
        await overflow(pair)
        await asyncio.sleep(0.3)
        late = await pair.subscriber.enter(pair.subscriber.node.subscribe("t/"))
        assert await pair.check(200) > 0
        assert late.missed == 0


@pytest.mark.parametrize(("outage", "is_replayed"), [(15, True), (LONG_OUTAGE, False)])
@simulated
async def test_a_gap_in_a_feed_does_not_count_twice_when_its_publisher_returns(world, outage, is_replayed):
    pair = await Pair.start(world, size=3000, interval=5, multicast=True)
    other = await world.host("other", pair.publisher.host.interface.link).start_node()
    await other.enter(other.call(other.node.subscribe, "t/"))
    pair.subscribe()
    await asyncio.sleep(3)
    for _ in range(300):
        await pair.publisher.run(pair.publish())
        await asyncio.sleep(0.003)
    assert pair.publisher.node.statistics().multicast_subscribers == 2
    with world.cut(pair.publisher.host, pair.subscriber.host, protocol=TCP):
        with world.drop(lambda packet, to: packet.is_multicast and to is pair.subscriber.host):
            await pair.publisher.run(pair.publish(4))
            await asyncio.sleep(0.01)
        await pair.publisher.run(pair.publish(2))
        await asyncio.sleep(0.01)
        pair.subscriber.host.reset_connections()
        await pair.outage(outage)
    assert (await pair.check() == 0) == is_replayed


@pytest.mark.parametrize("turns", range(2))
@simulated
async def test_a_subscription_that_opens_as_the_connection_breaks_gets_nothing_twice(world, turns):
    pair = await Pair.start(world)
    await pair.publisher.run(pair.publisher.node.publish("t/kept", [0], keep=True))
    pair.subscribe()
    await asyncio.sleep(3)
    received = pair.subscribe()
    for _ in range(turns):
        await asyncio.sleep(0)
    pair.subscriber.host.reset_connections()
    assert await pair.check() == 0
    assert [message.topic for message in received].count("t/kept") == 1


@pytest.mark.parametrize("delay", [0.0, "until it is evasive", 3.0])
@pytest.mark.parametrize("is_killed", [True, False])
@simulated
async def test_a_leaving_publisher_counts_a_subscriber_that_died_but_not_one_that_left(
    world, is_killed, delay
):
    lan = world.link()
    publisher, subscriber = [await world.host(name, lan).start_node() for name in ("publisher", "subscriber")]
    await subscriber.enter(subscriber.call(subscriber.node.subscribe, "t"))
    await publisher.run(publisher.node.wait_subscribed("t"))
    await publisher.run(publisher.node.publish("t", 1, wait=True))
    publication, uuid = publisher.node._running.topics.publication, subscriber.node.uuid
    await asyncio.sleep(1)
    subscriber.kill() if is_killed else await subscriber.exit()
    if isinstance(delay, str):
        await until(lambda: not publisher.node._running.connections.table.is_alive(uuid), interval=0.002)
    else:
        await asyncio.sleep(delay)
    await publisher.run(publisher.node.publish("t", 2, wait=True))
    await publisher.exit()
    assert publication.lost_receivers == is_killed


async def start_reliable_publisher(world, subscribers):
    """Start a node that has had a message with `wait=True` confirmed. Return it, its publishing half and the others."""
    lan = world.link()
    publisher, *others = [await world.host(name, lan).start_node() for name in ("publisher", *subscribers)]
    for other in others:
        await listen(other, "t")
    await publisher.run(publisher.node.wait_subscribed("t", count=len(others)))
    await publisher.run(publisher.node.publish("t", 1, wait=True))
    await publisher.run(publisher.node.flush())
    return publisher, publisher.node._running.topics.publication, others


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "unplugged"])
@pytest.mark.parametrize("publishes_more", [False, True])
@simulated
async def test_a_subscriber_that_dies_after_a_flush_is_lost_only_if_more_was_published(
    world, is_killed, publishes_more
):
    publisher, publication, (subscriber,) = await start_reliable_publisher(world, "a")
    subscriber.kill() if is_killed else subscriber.host.unplug()
    if publishes_more:
        await publisher.run(publisher.node.publish("t", 2, wait=True))
    await publisher.exit()
    assert publication.lost_receivers == publishes_more


@pytest.mark.parametrize("publishes_more", [False, True])
@simulated
async def test_a_confirmation_outlasts_a_reconnect(world, publishes_more):
    publisher, publication, (subscriber,) = await start_reliable_publisher(world, "a")
    subscriber.host.reset_connections()
    await asyncio.sleep(2)
    assert connected_subscribers(publisher.node)
    subscriber.kill()
    if publishes_more:
        await publisher.run(publisher.node.publish("t", 2, wait=True))
    await publisher.exit()
    assert publication.lost_receivers == publishes_more


@pytest.mark.parametrize("is_confirmed", [False, True])
@simulated
async def test_a_subscriber_that_dies_is_lost_if_it_has_not_confirmed_a_deletion(world, is_confirmed):
    publisher, publication, (subscriber,) = await start_reliable_publisher(world, "a")
    await publisher.run(publisher.node.forget("t"))
    if is_confirmed:
        await publisher.run(publisher.node.flush())
    subscriber.kill()
    await publisher.exit()
    assert publication.lost_receivers == (0 if is_confirmed else 1)


@simulated
async def test_a_leaving_publisher_waits_for_a_disconnected_subscriber_that_has_confirmed_everything(world):
    publisher, publication, (subscriber,) = await start_reliable_publisher(world, "a")
    await publisher.run(publisher.node.publish("map", 1, keep=True, wait=True))
    await publisher.run(publisher.node.flush())
    await asyncio.sleep(10)  # Until then, it would also wait for newcomers.
    outage_until = world.now + 5
    world.drop(lambda packet, _: packet.protocol is TCP and world.now < outage_until)
    publisher.host.reset_connections()
    subscriber.host.reset_connections()
    await until(lambda: not connected_subscribers(publisher.node))
    _, received = await listen(subscriber, "map")
    await publisher.exit()
    assert [message.value for message in received] == [1]
    assert publication.lost_receivers == 0


@simulated
async def test_a_leaving_publisher_waits_through_a_brief_outage_even_after_a_flush(world):
    publisher, _, (subscriber,) = await start_reliable_publisher(world, "a")
    await publisher.run(publisher.node.last_words("status", "crashed"))
    _, received = await listen(subscriber, "status")
    await asyncio.sleep(1)
    await publisher.run(publisher.node.flush())
    subscriber.host.unplug()
    asyncio.get_running_loop().call_later(2, subscriber.host.plug)
    await publisher.exit()
    await asyncio.sleep(10)
    assert [message.value for message in received] == []


@simulated
async def test_a_subscriber_that_confirms_and_dies_while_another_is_waited_for_is_not_lost(world):
    publisher, publication, (quick, slow) = await start_reliable_publisher(world, "ab")
    slow.host.interface.bandwidth = 100_000
    await publisher.run(publisher.node.publish("t", bytes(1_500_000), wait=True))
    asyncio.get_running_loop().call_later(5, quick.kill)
    await publisher.exit()
    assert publication.lost_receivers == 0


@simulated
async def test_a_goodbye_that_overtakes_a_replay_causes_no_false_losses(world):
    pair = await Pair.start(world, interval=100)
    subscription = await pair.subscriber.enter(pair.subscriber.call(pair.subscriber.node.subscribe, "t/"))
    await asyncio.sleep(3)
    await pair.publisher.run(pair.publish(20))
    await asyncio.sleep(0.1)
    reader = pair.subscriber.node._running.topics._subscribing
    (source,) = reader._connections.values()
    world.delay(0.1, lambda packet, _: packet.protocol is TCP and packet.sender is pair.publisher.host)
    pair.subscriber.host.reset_connections()
    await until(lambda: source.is_broken, interval=0.001)
    await until(lambda: not source.is_broken, interval=0.001)
    await asyncio.sleep(0.05)
    pair.subscriber.call(reader.peer_exited, pair.publisher.node.uuid)
    await asyncio.sleep(3)
    assert subscription.missed == 0


@simulated
async def test_traffic_rates_fall_to_zero_when_a_publisher_is_stopped(world):
    pair = await Pair.start(world)
    pair.subscribe()
    watcher = await world.host("watcher", pair.publisher.host.interface.link).start_node()
    traffic = await watcher.enter(watcher.call(watcher.node.traffic))
    await until(traffic.links, interval=0.1)
    pair.publisher.stop()
    await asyncio.sleep(10)
    assert not traffic.links()
    assert [topic.messages_per_second for topic in traffic.topics()] == [0, 0]


@simulated
async def test_a_kept_value_that_is_replaced_during_one_replay_is_in_the_next(world):
    """Only its topic still holds the value, because it is older than the replay buffer."""
    pair = await Pair.start(world, size=20_000)
    streams = [pair.subscribe(), pair.subscribe()]

    async def keep(number, delay):
        await asyncio.sleep(delay)
        await pair.publisher.node.publish("t/state", [number], keep=True)

    def states(stream):
        return [message.value[0] for message in stream if message.topic == "t/state"]

    await pair.publisher.run(keep(0, 2))
    await asyncio.sleep(1)
    pair.publisher.run(keep(1, 1))
    pair.subscriber.host.interface.bandwidth = 1e6
    with limits(world, tight=True):
        await pair.outage(40)
        await until(lambda: any(1 in states(stream) for stream in streams), interval=0.001)
        await pair.publisher.run(keep(2, 0))
        await pair.check()
    assert [states(stream) for stream in streams] == [[0, 1, 2]] * 2


@simulated
async def test_subscriptions_that_wait_for_their_replay_share_one_copy_of_the_buffer(world):
    pair, states = await Pair.start(world, size=150, interval=1000), []
    stream, topics = pair.subscribe(), [f"k/{number}/state" for number in range(30)]

    async def keep(value):
        for topic in topics:
            await pair.publisher.node.publish(topic, value, keep=True)

    async def fill_buffer():
        for _ in range(110):
            await pair.publish(100)
            await asyncio.sleep(0.001)

    def long_lists():
        return sum(type(one) is list and len(one) > 5000 for one in gc.get_objects())

    await asyncio.sleep(1)
    for topic in topics:
        _, received = await listen(pair.subscriber, topic)
        states.append(received)
    await pair.publisher.run(keep(0))
    await asyncio.sleep(10)
    pair.subscriber.host.unplug()
    await asyncio.sleep(20)
    await pair.publisher.run(keep(1))
    await pair.publisher.run(fill_buffer())
    before, pair.subscriber.host.interface.bandwidth = long_lists(), 1e6
    pair.subscriber.host.plug()
    await until(lambda: len(stream) > 500, interval=0.1)
    assert long_lists() - before < 10
    await until(lambda: sum(message.value for message in chain(*states)) == len(topics), interval=1)


@pytest.mark.parametrize("multicast", [False, True])
@pytest.mark.parametrize(("size", "count"), [(8, 3), (8, 1010), (30_000, 6)])
@simulated
async def test_a_queue_that_a_burst_has_filled_never_drops_the_current_kept_value(
    world, multicast, size, count
):
    lan, streams = world.link(), [[], [], []]

    async def read(node, states):
        async with node.subscribe() as messages:
            async for message in messages:
                if message.topic == "state":
                    states.append((message.value[0], message.missed))

    async def flood(node):
        dropped = node.statistics().publish_dropped
        while node.statistics().publish_dropped < dropped + 1000:
            await node.publish("t", bytes(20_000))

    async def publish(node):
        for _ in range(100):
            await node.publish("t", bytes(2000))
            await asyncio.sleep(0.01)
        assert node.statistics().multicast_subscribers == len(streams) * multicast
        await flood(node)
        for number in range(count):
            await node.publish("state", [number, bytes(size)], keep=True)
        await flood(node)
        await asyncio.sleep(5)

    with limits(world, tight=True):
        publisher = await world.host("publisher", lan).start_node(multicast=multicast)
        publisher.host.interface.bandwidth = 1e8
        for number, states in enumerate(streams):
            subscriber = await world.host(f"subscriber{number}", lan).start_node()
            subscriber.run(read(subscriber.node, states))
        await asyncio.sleep(4)
        await publisher.run(publish(publisher.node))
    for states in streams:
        assert states[-1][0] == count - 1
        assert sum(1 + missed for _, missed in states) == count


@simulated
async def test_kept_values_survive_a_flood_that_follows_a_catch_up(world):
    with limits(world, tight=True):
        pair = await Pair.start(world, size=20_000, interval=0.01)
        pair.subscriber.host.interface.bandwidth = 1e6
        stream = pair.subscribe()
        await asyncio.sleep(3)
        for number in range(100):
            await pair.publisher.run(pair.publisher.node.publish(f"t/state/{number}", [number], keep=True))
            await asyncio.sleep(0.1)
        assert await pair.check()
    assert [message.value[0] for message in stream if message.keep] == [*range(100)]


@pytest.mark.parametrize("multicast", [False, True])
@pytest.mark.parametrize(
    ("words", "is_full"),
    [("offline", False), ("x" * 65_000, False), ("offline", True)],
    ids=["short", "long", "full"],
)
@simulated
async def test_last_words_arrive_although_a_burst_before_them_is_discarded(world, multicast, words, is_full):
    lan, streams = world.link(), {}
    publisher = await world.host("publisher", lan).start_node(multicast=multicast)
    publisher.host.interface.bandwidth = 5e6
    for name in "ab":
        subscriber = await world.host(name, lan).start_node()
        subscription, received = await listen(subscriber, "")
        streams[subscription] = received

    async def publish(node):
        await node.last_words("status", words, always=True)
        for number in range(1000):
            await node.publish("t", bytes(20_000))
            if number < 100:
                await asyncio.sleep(0.01)
        for _ in range(12_000 * is_full):
            await node.publish("t", bytes(2000))
        await node.publish("status", "busy")
        assert node.statistics().multicast_subscribers == len(streams) * multicast

    await asyncio.sleep(4)
    await publisher.run(publish(publisher.node))
    await publisher.fail()
    await asyncio.sleep(20)
    for subscription, received in streams.items():
        assert [(one.value, one.missed) for one in received if one.topic == "status"] == [(words, 1)]
        assert len(received) + subscription.missed == 1002 + 12_000 * is_full
    assert publisher.node.statistics().publish_dropped == sum(one.missed for one in streams)


@pytest.mark.parametrize("frames", [5, 50])
@simulated
async def test_each_subscription_gets_last_words_once_on_a_slow_link(world, frames):
    lan = world.link()
    robot = await world.host("robot", lan).start_node()
    dashboard = await world.host("dashboard", lan).start_node()
    dashboard.host.interface.bandwidth = 30_000
    dashboard.host.interface.queue_size = 64_000
    everything, plain = await listen(dashboard, "robot/")
    status, latest = await listen(dashboard, "robot/status", latest=True)

    async def work(node):
        await node.publish("robot/status", "online", keep=True)
        await node.publish("robot/log", "shutting down", wait=True)
        await asyncio.sleep(0)
        for _ in range(frames):
            await node.publish("robot/camera", bytes(20_000))

    await robot.run(robot.node.last_words("robot/status", "offline", always=True))
    await asyncio.sleep(5)
    await robot.run(work(robot.node))
    await robot.fail()
    await asyncio.sleep(60)
    assert [[one.value for one in received].count("offline") for received in (plain, latest)] == [1, 1]
    assert len(plain) + everything.missed == frames + 3
    assert status.missed == 0


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize(
    ("late", "delays", "has_slow_peer"),
    [
        pytest.param(HELLO, range(360, 520, 20), False, id="hello"),
        pytest.param(b"XSUB", (200, 400, 450, 500, 750, 1050), True, id="handshake"),
        pytest.param(b"XSUB", range(200, 1100, 50), True, id="in small steps", marks=pytest.mark.repetition),
    ],
)
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_subscription_that_reaches_a_leaving_publisher_is_served_in_full_or_not_at_all(
    world, caplog, late, delays, has_slow_peer, has_failed
):
    """The subscriber reaches each visitor a little later: before its goodbye, while it closes, and too late."""
    lan, served = world.link(latency=0.02), []
    subscriber, host = await world.host("subscriber", lan).start_node(), world.host("publisher", lan)
    subscription, received = await listen(subscriber, "")
    if has_slow_peer:
        await start_slow_subscriber(world, lan)
    waits_for_backlog = has_slow_peer and not has_failed
    if waits_for_backlog:
        host.segment_sizes = (1448,)  # A large segment would outlast TCP's timeout on the slow link.

    def is_late(packet, _):
        return packet.protocol is TCP and packet.process is subscriber and late in packet.data

    async def visit():
        with suppress(RuntimeError):
            async with covey.Node() as node:
                with suppress(TimeoutError):
                    async with asyncio.timeout(0):  # The subscriber would otherwise be waited for here.
                        await node.last_words("status", "offline", always=not has_failed)
                await node.publish("status", "online", keep=True)
                await publish_burst(node)
                if has_failed:
                    raise RuntimeError

    for delay in delays:
        caplog.clear()
        received.clear()
        missed = subscription.missed
        with world.delay(delay / 1000, is_late):
            await host.start(visit()).task
            await asyncio.sleep(15)
        if received:
            assert [one.value for one in received if one.topic == "status"][-1] == "offline", delay
            assert len(received) + subscription.missed - missed == 32, delay
        else:
            assert "did not connect in time" in caplog.text, delay
        served.append(bool(received))
    assert served[0]
    assert served[-1] == (not has_failed)  # Only a normal end waits for a late subscriber.


@pytest.mark.parametrize(("delay", "is_cut_off"), [(0.8, False), (0.85, False), (0.85, True)])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_late_catch_up_ends_with_last_words_and_their_count_or_with_a_warning(
    world, caplog, delay, is_cut_off
):
    lan = world.link(latency=0.02)
    await start_slow_subscriber(world, lan)
    subscriber, publisher = [await world.host(name, lan).start_node() for name in "sp"]
    _, early = await listen(subscriber, "status")
    await publisher.run(publisher.node.last_words("status", "offline", always=True))
    for number in range(20):
        await publisher.run(publisher.node.publish(f"status/{number}", bytes(100_000), keep=True))
    await asyncio.sleep(5)
    world.delay(delay, lambda packet, _: packet.process is subscriber and b"status" in packet.data)
    _, late = await listen(subscriber, "status")
    cut_at = world.now + 0.92 if is_cut_off else inf
    world.drop(lambda packet, to: to is subscriber.host and packet.protocol is TCP and world.now > cut_at)
    await publisher.run(publisher.node.publish("status", "busy"))
    await publisher.run(publish_burst(publisher.node))
    await publisher.fail()
    await asyncio.sleep(30)
    assert [one.value for one in early if one.topic == "status"] == ["busy", "offline"]
    assert ("an unknown number" in caplog.text) == is_cut_off
    assert sum(1 + one.missed for one in late if one.topic == "status") == (0 if is_cut_off else 2)


@pytest.mark.parametrize(
    ("topic", "subscribes", "warns"),
    [("state", True, True), ("restored", True, True), ("past", True, False), ("state", False, False)],
)
@simulated
async def test_a_publisher_that_dies_after_a_catch_up_causes_a_warning_for_subscribers(
    world, caplog, topic, subscribes, warns
):
    lan = world.link()
    reader, publisher = [await world.host(name, lan).start_node() for name in "rp"]
    await listen(reader, "other")
    await publisher.run(publisher.node.publish("state", 1, keep=True))
    await publisher.run(publisher.node.keep("restored", 1))
    await publisher.run(publisher.node.publish("past", 1))
    await asyncio.sleep(5)
    if subscribes:
        await listen(reader, topic)
    else:
        await reader.run(reader.node.get(topic))
    await asyncio.sleep(1)
    publisher.kill()
    await asyncio.sleep(30)
    assert ("an unknown number" in caplog.text) == warns


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "leaves"])
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_publisher_that_exits_during_a_get_causes_an_error(world, is_killed):
    lan = world.link()
    reader, publisher = [await world.host(name, lan).start_node() for name in "rp"]
    for number in range(300):
        await publisher.run(publisher.node.publish(f"state/{number}", bytes(5000), keep=True))
    await asyncio.sleep(5)
    world.drop(lambda packet, _: b"state/200" in packet.data)
    values = reader.run(reader.node.get("state/", timeout=60))
    await asyncio.sleep(1)
    if is_killed:
        publisher.kill()
    else:
        await publisher.fail()
    with pytest.raises(TimeoutError, match="'p' exited while answering") as raised:
        await values
    assert 0 < len(raised.value.partial) < 300


@pytest.mark.parametrize(
    ("how", "pattern", "subscribes", "fails"),
    [
        ("killed", "state/", False, True),
        ("killed", "state/", True, False),
        ("unplugged", "state/", False, True),
        ("leaves", "state/", False, True),
        ("leaves", "nothing/", True, False),
    ],
)
@simulated
async def test_a_get_fails_if_a_publisher_exits_during_its_first_value(
    world, how, pattern, subscribes, fails
):
    lan = world.link()
    reader, publisher = [await world.host(name, lan).start_node() for name in "rp"]
    await publisher.run(publisher.node.publish("state/map", bytes(8_000_000), keep=True))
    await asyncio.sleep(5)
    publisher.host.interface.bandwidth = 2e5
    if subscribes:
        await listen(reader, "state/")
        await asyncio.sleep(1)
    values = reader.run(reader.node.get(pattern, timeout=120))
    await asyncio.sleep(2)
    if how == "killed":
        publisher.kill()
    elif how == "unplugged":
        publisher.host.unplug()
    else:
        await publisher.fail()
    if not fails:
        assert await values == []
        return
    with pytest.raises(TimeoutError, match="'p' exited while answering"):
        await values


@pytest.mark.parametrize("since", [None, 1.0], ids=["values", "history"])
@simulated
async def test_a_keeper_that_dies_during_a_get_causes_an_error(world, tmp_path, since):
    lan = world.link()
    reader, publisher, keeper = [await world.host(name, lan).start_node() for name in "rpk"]
    await keeper.enter(keeper.call(keeper.node.keeper, "state/", tmp_path / "keeper.db"))
    await asyncio.sleep(2)
    for number in range(300):
        await publisher.run(publisher.node.publish(f"state/{number}", bytes(10_000), keep=True, wait=True))
    await publisher.exit()
    await asyncio.sleep(5)
    reader.host.interface.bandwidth = 1e6
    values = reader.run(reader.node.get("state/", since=since, timeout=60))
    await asyncio.sleep(1.5)
    keeper.host.unplug()
    with pytest.raises(TimeoutError, match="'k' exited while answering") as raised:
        await values
    assert len(raised.value.partial) < 300


@simulated
async def test_a_get_does_not_warn_of_a_publisher_that_dies_after_its_answer(world, caplog):
    lan = world.link()
    reader, quick, slow = [await world.host(name, lan).start_node() for name in "rqs"]
    for publisher in (quick, slow):
        await publisher.run(publisher.node.publish("state/a", publisher.name, keep=True))
    await asyncio.sleep(5)
    slow.stop()
    values = reader.run(reader.node.get("state/", timeout=60))
    await asyncio.sleep(1)
    quick.kill()
    await asyncio.sleep(5)
    slow.resume()
    assert len(await values) == 2
    assert "may be" not in caplog.text


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_truncated_catch_up_is_not_counted_as_a_loss_of_another_subscription(world, caplog):
    lan = world.link(latency=0.02)
    subscriber, publisher = [await world.host(name, lan).start_node() for name in "sp"]
    other, _ = await listen(subscriber, "other")
    await publisher.run(publisher.node.publish("map", bytes(1_000_000), keep=True))
    await asyncio.sleep(5)
    subscriber.host.interface.bandwidth = 1e6
    await listen(subscriber, "map")
    await asyncio.sleep(0.1)
    world.drop(lambda packet, to: to is subscriber.host and bytes(100) in packet.data)
    await publisher.fail()
    await asyncio.sleep(30)
    assert "an unknown number" in caplog.text
    assert other.missed == 0


@pytest.mark.parametrize("late", [HELLO, b"XSUB"], ids=["hello", "handshake"])
@pytest.mark.parametrize("delay", further_seeds_repeat([0.6, 1.3, 1.4, 3, 1, 1.2, 2], first=4))
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_subscriber_that_reconnects_to_a_leaving_publisher_gets_everything_or_warns(
    world, caplog, late, delay
):
    lan = world.link(latency=0.02)
    await start_slow_subscriber(world, lan)
    subscriber, publisher = [await world.host(name, lan).start_node() for name in "sp"]
    _, received = await listen(subscriber, "status")
    await asyncio.sleep(2)
    await publisher.run(publisher.node.publish("status", 0))
    await asyncio.sleep(2)
    world.delay(delay, lambda packet, _: packet.process is subscriber and late in packet.data)
    subscriber.host.reset_connections()
    await publisher.run(publisher.node.publish("status", 1))
    await asyncio.sleep(0.6)
    await publisher.run(publish_burst(publisher.node))
    await publisher.fail()
    await asyncio.sleep(15)
    warnings = [record for record in caplog.records if "an unknown number" in record.message]
    assert len(received) + len(warnings) == 2


@pytest.mark.parametrize(
    ("start", "takes_turns"),
    [(0, False), (1, True), *((CLOCK_INTERVAL + shift, False) for shift in (-1.48, -0.1, 0.02))],
)
@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_subscriber_that_wakes_up_does_not_reset_the_connection_of_a_publisher_that_left(
    world, start, takes_turns
):
    """A receipt or a request for the clock would do so, and the kernel would discard what it has not sent."""
    lan = world.link(latency=0.001)
    hellos = watch_hellos(world)
    subscriber = await world.host("subscriber", lan).start_node()
    subscription, received = await listen(subscriber, "t")
    if takes_turns:
        await listen(subscriber, "other")
    publisher = await world.host("publisher", lan).start_node()

    async def publish():
        await asyncio.sleep(0.01)
        for _ in range(3000):
            await publisher.node.publish("t", bytes(1000))

    publisher.run(publisher.node.wait_subscribed("t"))
    await until(lambda: hellos, interval=0.0005)
    await asyncio.sleep(start)
    subscriber.block(1.5)
    await publisher.run(publish())
    await publisher.fail()
    await asyncio.sleep(10)
    assert len(received) + subscription.missed == 3000


@pytest.mark.parametrize("is_keeper_late", [False, True])
@simulated
async def test_a_subscription_warns_of_the_gaps_around_a_keepers_value_in_an_interrupted_first_catch_up(
    world, tmp_path, caplog, is_keeper_late
):
    lan = world.link()
    keeper, robot, watcher = [
        await world.host(name, lan).start_node() for name in ("keeper", "robot", "watcher")
    ]
    store = keeper.call(keeper.node.keeper, "state", tmp_path / "kept.db")
    if not is_keeper_late:
        await keeper.enter(store)
    await robot.run(robot.node.publish("state", 0, keep=True))
    await robot.run(robot.node.publish("map", bytes(500_000), keep=True))
    await asyncio.sleep(15)
    watcher.host.interface.bandwidth = 100_000
    subscription, received = await listen(watcher, "")
    await until(lambda: received)
    with world.cut(robot.host, watcher.host):
        for number in range(1, 4):
            await robot.run(robot.node.publish("state", number, keep=True))
        if is_keeper_late:
            await keeper.enter(store)
        await asyncio.sleep(1)
        with world.cut(robot.host, keeper.host):
            await until(lambda: received[-1].stored, interval=0.5, timeout=60)
            for number in range(4, 7):
                await robot.run(robot.node.publish("state", number, keep=True))
            await asyncio.sleep(170)  # The publisher holds messages for up to 160 s.
    await asyncio.sleep(30)
    assert [one.value for one in received if one.topic == "state"] == [0, 3, 6]
    assert subscription.missed <= 5  # The value from the keeper may count too.
    assert "may lack more messages of 'robot'" in caplog.text


@simulated
async def test_an_outage_that_delays_the_first_connection_is_replayed(world):
    lan = world.link()
    reader, publisher = [await world.host(name, lan).start_node() for name in ("reader", "publisher")]
    _, received = await listen(reader, "drive")
    await asyncio.sleep(5)
    with world.cut(reader.host, publisher.host, protocol=TCP):
        for number in range(18):
            await publisher.run(publisher.node.publish("drive", number))
            await asyncio.sleep(1)
    await asyncio.sleep(15)
    assert [message.value for message in received] == list(range(18))


async def start_unconnected(world, pattern):
    """Start a node that has yet to publish, and a reader that therefore has no connection to it."""
    lan = world.link()
    publisher, reader = [await world.host(name, lan).start_node() for name in ("publisher", "reader")]
    subscription, received = await listen(reader, pattern)
    await asyncio.sleep(3)
    return publisher, reader, subscription, received


@pytest.mark.parametrize("size", [8, 600_000], ids=["fits", "overflows"])
@simulated
async def test_messages_before_a_delayed_first_connection_arrive_or_are_counted(world, size):
    publisher, _, subscription, received = await start_unconnected(world, "level")

    with world.drop(lambda packet, _: packet.protocol is TCP):
        for _ in range(70):
            await publisher.run(publisher.node.publish("level", bytes(size)))
            await asyncio.sleep(1)
    await asyncio.sleep(15)
    assert len(received) + subscription.missed == 70
    assert bool(subscription.missed) == (size > 8)


@simulated
async def test_a_delayed_first_connection_counts_the_losses_of_a_topic_without_a_replay(world, monkeypatch):
    for limit in ("log.recent.MAX_RECENT_BYTES", "publishing.batching.MAX_EXPANDED_BYTES"):
        monkeypatch.setattr(f"covey.mesh.topics.{limit}", 700)  # This holds three batches.
    publisher, reader, _, received = await start_unconnected(world, "alarm")

    with world.drop(lambda packet, _: packet.protocol is TCP):
        for topic in ["alarm"] * 2 + ["level"] * 3:
            await publisher.run(publisher.node.publish(topic, 1))
            await asyncio.sleep(0.1)
    for _ in range(2):
        await asyncio.sleep(10)
        await publisher.run(publisher.node.publish("alarm", 1))
        await asyncio.sleep(1)
        reader.host.reset_connections()
    assert [message.missed for message in received] == [2, 0]


@pytest.mark.parametrize("size", [1000, 1_000_000], ids=["fits", "overflows"])
@simulated
async def test_a_subscription_warns_if_messages_are_released_while_its_request_travels(world, caplog, size):
    lan = world.link(latency=0.05)
    publisher, reader = [await world.host(name, lan).start_node() for name in ("publisher", "reader")]
    await listen(reader, "other")
    await publisher.run(publisher.node.publish("frame", b""))
    await asyncio.sleep(70)

    _, received = await listen(reader, "frame")
    for _ in range(10):
        await publisher.run(publisher.node.publish("frame", bytes(size)))
        await asyncio.sleep(0.01)
    await asyncio.sleep(10)
    assert (len(received) < 10) == (size > 1000)
    assert caplog.text.count("may lack more messages of 'publisher'") == (size > 1000)


@simulated
async def test_a_subscriber_that_reads_nothing_while_topics_are_evicted_takes_bounded_memory(
    world, monkeypatch, caplog
):
    monkeypatch.setattr("covey.mesh.topics.log.log._MAX_TOPICS", 100)
    monkeypatch.setattr("covey.mesh.topics.publishing.recipient._MAX_EVICTED_BYTES", 10_000)
    for limit in ("log.recent.MAX_RECENT_BYTES", "publishing.batching.MAX_EXPANDED_BYTES"):
        monkeypatch.setattr(f"covey.mesh.topics.{limit}", 5000)
    publisher, reader, _, received = await start_unconnected(world, "job/")
    await publisher.run(publisher.node.publish("job/first", 0))
    await until(lambda: received)
    (subscriber,) = publisher.node._running.topics.publisher.recipients

    with world.drop(lambda packet, _: packet.protocol is TCP):
        reader.host.reset_connections()
        publisher.host.reset_connections()
        await asyncio.sleep(0.1)
        for number in range(1000):
            await publisher.run(publisher.node.publish(f"job/{number}", 0))
            assert sum(cursor.evicted_bytes for cursor in subscriber.cursors.values()) <= 10_000
    await until(lambda: received[-1].topic == "job/999", interval=0.5, timeout=30)
    assert "may lack more messages of 'publisher'" in caplog.text


@pytest.mark.parametrize("is_paused", [False, True])
@simulated
async def test_a_subscriber_that_is_cut_off_gets_a_reset(world, is_paused):
    publisher, publication, (subscriber,) = await start_reliable_publisher(world, "a")
    (pipe,) = connected_subscribers(publisher.node)
    if is_paused:
        publisher.call(pipe.link.pause_reading)
    packets = []
    world.network.taps.append(packets.append)
    publisher.call(lambda: publication.handle_exited(subscriber.node.uuid, has_died=True))
    await asyncio.sleep(0.01)
    first = next(packet for packet in packets if packet.protocol is TCP)
    assert first.header.kind == RESET


@pytest.mark.parametrize("wait", [False, True], ids=["still connected", "disconnected"])
@simulated
async def test_a_leaving_publisher_counts_what_a_subscriber_that_is_cut_off_lacks(world, caplog, wait):
    publisher, reader, _, received = await start_unconnected(world, "t")

    async def publish(count):
        for number in range(count):
            await publisher.node.publish("t", number, wait=wait)
            await asyncio.sleep(0.002)

    await publisher.run(publish(10))
    await publisher.run(publisher.node.flush())
    reader.host.unplug()
    await publisher.run(publish(50))
    await publisher.exit()
    assert (len(received), publisher.node.statistics().publish_dropped) == (10, 50)
    assert f"has not {'confirmed' if wait else 'received'} 50 messages" in caplog.text
