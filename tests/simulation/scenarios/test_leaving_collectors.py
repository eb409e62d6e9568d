"""An upload fails if its last ordinary subscription closes too early, and only then."""

import asyncio

import pytest

import covey
from covey.mesh.headers import HEADER_TOPICS
from covey.mesh.topics.log.frames import Close
from covey.mesh.topics.subscribing import native
from covey.tools.commands import pub
from tests.simulation import simulated
from tests.simulation.scenarios.test_interest import start
from tests.simulation.scenarios.test_uploads import warnings

pytestmark = pytest.mark.integration
TOPIC = "logs/1"
LINES = 4000
VIEWERS = [{"latest": True}, {"max_age": 60}]


@pytest.fixture(params=["states its position", "states no position", "request is lost"])
def close_request(request, monkeypatch):
    """Vary what the publisher hears of a subscription that closes."""
    if request.param == "states no position":
        monkeypatch.setattr(native, "Close", lambda subscription, _position: Close(subscription))
    elif request.param == "request is lost":
        monkeypatch.setattr(native, "Close", lambda _subscription, _position: Close(1 << 40))
        # A request is lost only together with its connection.
        monkeypatch.setattr("covey.mesh.topics.subscribing.manager._REVIEW_DELAY", 0)
    return request.param


class Collector:
    """A program with one subscription, which it closes by itself after `count` lines."""

    def __init__(self, process, count, options):
        self.process = process
        self.lines = 0
        self.task = process.run(self._collect(count, options))

    async def _collect(self, count, options):
        async with self.process.node.subscribe("logs/", **options) as self.subscription:
            async for _ in self.subscription:
                self.lines += 1
                if self.lines == count:
                    return

    async def end(self, how):
        if how == "unsubscribes":
            await self.process.run(self.subscription.aclose())
        else:
            await self.process.exit()


class Site:
    """An uploader whose `LINES` take 4 s on its link."""

    def __init__(self, world):
        self.world = world
        self.lan = world.link()

    async def start(self, **options):
        self.uploader = await start(self.world.host("uploader", self.lan), small_mesh=16, **options)
        self.uploader.host.interface.bandwidth = 1_000_000
        self.node = self.uploader.node
        return self

    async def collector(self, name, *, count=None, **options):
        process = await start(self.world.host(name, self.lan), small_mesh=16)
        return Collector(process, count, options)

    async def upload(self, subscribers=1):
        await self.uploader.run(self.node.wait_subscribed(TOPIC, count=subscribers))
        await self.uploader.run(self.node.publish_many(TOPIC, [bytes(1000)] * LINES, wait=True))
        await asyncio.sleep(1)

    async def publish(self, value):
        await self.uploader.run(self.node.publish(TOPIC, value, wait=True))
        await asyncio.sleep(1)

    async def flush_fails(self):
        try:
            await self.uploader.run(self.node.flush(timeout=60))
        except TimeoutError as error:
            if "has left" not in str(error):
                raise
            return True
        return False

    async def dropped(self):
        """Return the count after `flush`, which raises unless it is 0. Leaving must not change it."""
        has_failed = await self.flush_fails()
        dropped = self.node.statistics().publish_dropped
        assert has_failed == bool(dropped)
        await asyncio.sleep(10)
        await self.uploader.exit()
        assert self.node.statistics().publish_dropped == dropped
        return dropped


@pytest.mark.parametrize("how", ["unsubscribes", "leaves"])
@pytest.mark.parametrize("viewer", [None, *VIEWERS])
@simulated
async def test_the_only_collector_that_closes_midway_is_reported(world, caplog, close_request, how, viewer):
    site = await Site(world).start()
    collector = await site.collector("archive")
    if viewer:
        await site.collector("dashboard", **viewer)
    await site.upload(2 if viewer else 1)
    await collector.end(how)
    dropped = await site.dropped()
    assert LINES / 2 < dropped <= LINES - collector.lines
    (warning,) = warnings(caplog)
    assert f"subscriber 'archive' has left without {dropped} messages" in warning


@simulated
async def test_the_count_includes_the_messages_that_were_in_transit(world):
    site = await Site(world).start()
    collector = await site.collector("archive")
    world.delay(0.05, lambda *_: True)
    await site.upload()
    collector.process.call(lambda: collector.process.node.subscribe("other").on_message(print))
    await asyncio.sleep(0.5)
    await collector.end("unsubscribes")
    assert await site.dropped() == LINES - collector.lines


@pytest.mark.parametrize("how", ["unsubscribes", "leaves"])
@simulated
async def test_a_successor_does_not_hide_what_its_predecessor_has_left_behind(world, close_request, how):
    site = await Site(world).start()
    collector = await site.collector("archive")
    await site.upload()
    await collector.end(how)
    await asyncio.sleep(0.5)
    await site.collector("successor")
    assert await site.dropped() > LINES / 2


@simulated
async def test_a_successor_that_starts_early_does_not_hide_the_older_messages(world):
    site = await Site(world).start()
    collector = await site.collector("archive")
    await site.upload()
    await site.collector("successor")
    await asyncio.sleep(0.5)
    await collector.end("leaves")
    assert await site.dropped() > LINES / 4


@pytest.mark.parametrize(
    ("steps", "fails"),
    [
        ("publish stop publish start publish", True),
        ("stop publish start publish", True),
        ("publish stop start publish", False),
        ("publish publish stop", False),
        ("publish flush stop publish flush publish start publish", False),
        ("publish stop flush publish start", False),
    ],
)
@simulated
async def test_a_restart_fails_a_slow_upload_only_if_no_flush_separates_it_from_the_gap(world, steps, fails):
    site = await Site(world).start()
    collector = await site.collector("archive")
    await site.uploader.run(site.node.wait_subscribed(TOPIC))
    for step in steps.split():
        if step == "publish":
            await site.publish("line")
        elif step == "flush":
            assert not await site.flush_fails()
        elif step == "stop":
            await collector.end("leaves")
        else:
            await site.collector("successor")
        await asyncio.sleep(1)
    assert await site.flush_fails() == fails
    assert not await site.flush_fails()


@pytest.mark.parametrize("how", ["unsubscribes", "leaves"])
@simulated
async def test_nothing_is_reported_while_another_collector_remains(world, caplog, close_request, how):
    site = await Site(world).start()
    first = await site.collector("first")
    second = await site.collector("second", count=LINES)
    await site.upload(2)
    await first.end(how)
    await second.task
    assert (await site.dropped(), warnings(caplog)) == (0, [])


@simulated
async def test_a_subscription_of_the_uploader_itself_counts_as_remaining(world, caplog):
    site = await Site(world).start()
    own = Collector(site.uploader, None, {"own": True})
    bystander = await site.collector("bystander")
    await site.upload()
    await bystander.end("leaves")
    assert (await site.dropped(), warnings(caplog), own.lines) == (0, [], LINES)


@pytest.mark.parametrize("how", ["unsubscribes", "leaves"])
@pytest.mark.parametrize("pause", [0, 1])
@simulated
async def test_the_last_of_two_collectors_is_reported(world, caplog, close_request, how, pause):
    site = await Site(world).start()
    first = await site.collector("first")
    second = await site.collector("second")
    await site.upload(2)

    async def end_second():
        await asyncio.sleep(pause)
        await second.end(how)

    await asyncio.gather(first.end(how), end_second())
    assert LINES / 4 < await site.dropped() < LINES
    assert len(warnings(caplog)) == 1


@pytest.mark.parametrize("collectors", [1, 4])
@pytest.mark.parametrize("shortfall", [0, LINES - 100])
@simulated
async def test_collectors_may_leave_as_soon_as_they_have_everything(
    world, caplog, close_request, collectors, shortfall
):
    site = await Site(world).start()
    all_collectors = [await site.collector(f"c{n}", count=LINES - shortfall) for n in range(collectors)]
    await site.upload(collectors)
    if not shortfall:
        assert site.node.statistics().multicast_subscribers == (collectors if collectors > 1 else 0)
    await asyncio.gather(*(collector.task for collector in all_collectors))
    is_reported = await site.dropped() > 0
    assert is_reported == bool(shortfall) == bool(warnings(caplog))


@pytest.mark.parametrize("fault", ["leaves", "is killed", "is unplugged", "is suspended"])
@pytest.mark.parametrize("flushes", [True, False])
@pytest.mark.parametrize("viewer", VIEWERS)
@simulated
async def test_a_viewer_adds_nothing_to_the_losses(world, viewer, flushes, fault):
    site = await Site(world).start()
    collector = await site.collector("archive")
    dashboard = await site.collector("dashboard", **viewer)
    await site.upload(2)
    publication = site.node._running.topics.publication
    if fault == "leaves":
        await dashboard.end(fault)
    elif fault == "is killed":
        dashboard.process.kill()
    elif fault == "is unplugged":
        dashboard.process.host.unplug()
    else:
        dashboard.process.stop()
    await site.uploader.run(site.node.publish(TOPIC, b"the end", wait=True))
    if flushes:
        await site.uploader.run(site.node.flush(timeout=None))
    await site.uploader.exit()
    assert (site.node.statistics().publish_dropped, publication.lost_receivers) == (0, 0)
    assert collector.lines == LINES + 1


@simulated
@pytest.mark.usefixtures("open_mesh")
async def test_a_plain_socket_that_disconnects_midway_is_reported(world, caplog):
    site = await Site(world).start()
    program = world.host("zmq", site.lan).process("zmq")
    await site.uploader.run(site.node.publish("status", 1))
    observer = await start(world.host("observer", site.lan), small_mesh=16)
    await asyncio.sleep(2)
    (peer,) = observer.node.peers()

    async def take_one():
        async with covey.Sub() as socket:
            socket.subscribe(b"logs/")
            await socket.connect(peer.headers[HEADER_TOPICS])
            await socket.recv_multipart()

    taking = program.run(take_one())
    await site.upload()
    await taking
    assert await site.dropped() > LINES / 2
    assert len(warnings(caplog)) == 1


@pytest.mark.parametrize("count", [100, LINES])
@simulated
async def test_pub_fails_if_its_only_subscriber_leaves_before_the_last_line(world, close_request, count):
    site = Site(world)
    await site.collector("archive", count=count)
    uploader = world.host("uploader", site.lan).process("uploader")
    uploader.host.interface.bandwidth = 1_000_000

    async def lines():
        for _ in range(LINES // 250):  # One read of the input has so many.
            yield [b"x" * 1000] * 250

    node = uploader.call(covey.Node, "uploader", discover="beacon")
    receipt, _ = await uploader.run(pub.publish(node, TOPIC, lines(), 2))
    assert (receipt.fewest, receipt.is_success) == (1, count == LINES)


@simulated
async def test_the_names_of_topics_are_released_with_their_messages(world):
    site = await Site(world).start()
    for job in range(300):
        await site.uploader.run(site.node.publish(f"jobs/{job}", "done", wait=True))
        await asyncio.sleep(5)
    assert len(site.node._running.topics.publication._newcomers._topics) < 40  # Those of 200 s.
