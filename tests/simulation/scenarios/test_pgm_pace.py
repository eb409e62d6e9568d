"""Whether an `epgm://` publisher waits for a slow subscriber, while it sends and when it ends."""

import asyncio

import pytest

import covey
from covey.messaging.events import Dropped, Lost
from tests.simulation import simulated

ENDPOINT = "epgm://239.192.1.1:5555"
COUNT = 3000
RATE = 50_000


class Subscriber:
    """Takes `work` seconds for each message."""

    def __init__(self, host, kind, work):
        self.count = 0
        self.losses = []
        self.process = host.process()
        self.process.run(self._read(kind, work))

    async def _read(self, kind, work):
        async with kind(rcvhwm=50, rcvbuf=200_000) as socket:
            socket.report_to(lambda event: isinstance(event, Lost) and self.losses.append(event))
            socket.join("") if kind is covey.Dish else socket.subscribe(b"")
            await socket.connect(ENDPOINT)
            async for _ in socket:
                self.count += 1
                await asyncio.sleep(work)


async def play(world, options, *, later=None, kinds=(covey.Pub, covey.Sub)):
    """Send 1000 messages a second to a fast subscriber, and to one that takes 200."""
    lan = world.link()
    fast = Subscriber(world.host("fast", lan), kinds[1], 0)
    slow = Subscriber(world.host("slow", lan), kinds[1], 0.005)

    async def publish():
        async with kinds[0](**{"rate": RATE, "recovery_ivl": 500, "sndhwm": 100, **options}) as publisher:
            await publisher.connect(ENDPOINT)
            for name, value in (later or {}).items():
                setattr(publisher, name, value)
            await asyncio.sleep(1)
            for _ in range(COUNT // 10):
                for _ in range(10):
                    await publisher.send(bytes(1000))
                await asyncio.sleep(0.01)
            await asyncio.sleep(20)
            return publisher.statistics().dropped

    dropped = await world.host("publisher", lan).process().run(publish())
    return fast, slow, dropped


@pytest.mark.parametrize("kinds", [(covey.Pub, covey.Sub), (covey.Radio, covey.Dish)], ids=["pub", "radio"])
@simulated
async def test_a_slow_subscriber_costs_the_others_nothing_at_a_fixed_rate(world, kinds):
    fast, slow, dropped = await play(world, {}, kinds=kinds)
    assert (fast.count, fast.losses, dropped) == (COUNT, [], 0)
    assert slow.count < COUNT
    assert slow.losses


@pytest.mark.parametrize("lossless", [{"xpub_nodrop": True}, {"sndhwm": 0}], ids=["nodrop", "no-mark"])
@pytest.mark.parametrize("is_set_later", [False, True])
@simulated
async def test_a_publisher_that_drops_nothing_waits_for_the_slowest(world, caplog, lossless, is_set_later):
    if is_set_later:
        fast, slow, dropped = await play(world, {}, later=lossless)
    else:
        fast, slow, dropped = await play(world, lossless)
    assert (fast.count, slow.count, dropped) == (COUNT, COUNT, 0)
    assert "stopped waiting" not in caplog.text


async def publish_burst(count, **options):
    async with covey.Pub(rate=RATE, **options) as publisher:
        await publisher.connect(ENDPOINT)
        await asyncio.sleep(1)
        for _ in range(count):
            await publisher.send(bytes(1000))
        await asyncio.sleep(100)


@pytest.mark.parametrize("loss", [0, 0.05])
@pytest.mark.parametrize("work", [0.1, 0.5])
@simulated
async def test_a_publisher_that_drops_nothing_waits_for_a_very_slow_reader(world, caplog, work, loss):
    lan = world.link(loss=loss)
    slow = Subscriber(world.host("slow", lan), covey.Sub, work)
    await world.host("publisher", lan).process().run(publish_burst(600, xpub_nodrop=True, sndhwm=10))
    await asyncio.sleep(300 * work)
    assert (slow.count, slow.losses) == (600, [])
    assert "stopped waiting" not in caplog.text


@pytest.mark.parametrize("is_lossless", [True, False])
@simulated
async def test_a_stopped_subscriber_delays_the_others_briefly_and_causes_a_warning(
    world, caplog, is_lossless
):
    lan = world.link()
    fast = Subscriber(world.host("fast", lan), covey.Sub, 0)
    stopped = Subscriber(world.host("stopped", lan), covey.Sub, 0.1)
    publishing = world.host("publisher", lan).process().run(publish_burst(900, xpub_nodrop=is_lossless))
    await asyncio.sleep(5)
    assert (fast.count < 900) == is_lossless
    stopped.process.stop()
    await asyncio.sleep(2)
    assert fast.count == 900
    await publishing
    assert caplog.text.count("stopped waiting") == int(is_lossless)
    stopped.process.resume()


@pytest.mark.parametrize(("interval", "is_too_fast"), [(0.005, False), (0.0002, True)])
@simulated
async def test_the_default_rate_carries_a_modest_feed_and_is_named_otherwise(
    world, caplog, interval, is_too_fast
):
    lan = world.link()
    subscriber = Subscriber(world.host("subscriber", lan), covey.Sub, 0)
    reasons = set()

    async def publish():
        async with covey.Pub() as publisher:
            publisher.report_to(lambda event: isinstance(event, Dropped) and reasons.add(event.reason))
            await publisher.connect(ENDPOINT)
            await asyncio.sleep(1)
            for _ in range(COUNT // 10):
                await publisher.send_many([bytes(1000)] * 10)
                await asyncio.sleep(10 * interval)

    await world.host("publisher", lan).process().run(publish())
    assert (subscriber.count < COUNT) == is_too_fast
    assert ["option rate" in reason for reason in reasons] == [True] * is_too_fast
    assert caplog.text.count("option rate") == int(is_too_fast)


@simulated
async def test_without_a_rate_the_slowest_sets_the_pace_for_all(world):
    fast, slow, dropped = await play(world, {"rate": -1, "recovery_ivl": 10_000})
    assert dropped > 0
    assert fast.count == slow.count == COUNT - dropped


@pytest.mark.parametrize(("opens", "closes"), [("connect", "disconnect"), ("bind", "unbind")])
@pytest.mark.parametrize("linger", [-1, 0])
@simulated
async def test_leaving_an_endpoint_sends_the_queue_within_linger(world, opens, closes, linger):
    lan = world.link()
    subscriber = Subscriber(world.host("subscriber", lan), covey.Sub, 0)

    async def publish():
        async with covey.Pub(rate=1000, linger=linger) as publisher:
            await getattr(publisher, opens)(ENDPOINT)
            await asyncio.sleep(1)
            for _ in range(500):
                await publisher.send(bytes(1000))
            await getattr(publisher, closes)(ENDPOINT)
            await asyncio.sleep(10)
            return publisher.statistics().dropped

    dropped = await world.host("publisher", lan).process().run(publish())
    assert subscriber.count + dropped == 500
    assert bool(dropped) == (linger == 0)


@simulated
async def test_a_closing_publisher_waits_for_a_subscriber_whose_queue_has_long_been_full(world):
    lan = world.link()

    async def subscribe():
        async with covey.Sub(rcvhwm=5, rcvbuf=20_000) as subscriber:
            subscriber.subscribe(b"")
            await subscriber.connect(ENDPOINT)
            await asyncio.sleep(28)
            async with asyncio.timeout(5):
                while await subscriber.recv() != b"last":
                    pass
            return subscriber.statistics().lost

    async def publish():
        async with covey.Pub(rate=RATE) as publisher:
            await publisher.connect(ENDPOINT)
            for _ in range(200):
                await asyncio.sleep(0.1)
                await publisher.send(bytes(1000))
            await publisher.send(b"last")

    reading = world.host("subscriber", lan).process().run(subscribe())
    await world.host("publisher", lan).process().run(publish())
    assert await reading > 0
