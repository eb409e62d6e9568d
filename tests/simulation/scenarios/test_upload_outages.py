"""After `wait_subscribed`, an upload waits for the subscribers that it needs, and for no others."""

import asyncio

import pytest

import covey
from covey.tools.commands import pub
from tests.simulation import simulated
from tests.simulation.scenarios.test_interest import listen, start

pytestmark = pytest.mark.integration

TOPIC = "logs/1"
BLOCKS = [*range(30)]


@pytest.fixture(autouse=True)
def short_queues(monkeypatch):
    """Let `BLOCKS` exceed both the queue of a cursor and what a dead subscriber gets when it returns."""
    monkeypatch.setattr("covey.mesh.topics.publishing.recipient.MAX_WAITED_BYTES", 200_000)
    monkeypatch.setattr("covey.mesh.topics.publishing.batching.MAX_EXPANDED_BYTES", 200_000)
    monkeypatch.setattr("covey.mesh.topics.log.recent.MAX_RECENT_BYTES", 200_000)


class Site:
    def __init__(self, world):
        self.world = world
        self.lan = world.link()

    async def open(self, **options):
        self.uploader = await start(self.world.host("uploader", self.lan), **{"small_mesh": 16, **options})
        self.uploader.host.interface.bandwidth = 1_000_000
        self.node = self.uploader.node
        return self

    async def reader(self, name="collector", pattern="logs/", small_mesh=16, **options):
        process = await start(self.world.host(name, self.lan), small_mesh=small_mesh)
        _, process.values = await listen(process, pattern, **options)
        await asyncio.sleep(1)
        return process

    def expect(self, count=1):
        return self.uploader.run(self.node.wait_subscribed(TOPIC, count))

    def upload(self, topic=TOPIC, *, wait=True, flushes=True):
        async def publish():
            for number in BLOCKS:
                await self.node.publish(topic, (number, bytes(50_000)), wait=wait)
            if flushes:
                await self.node.flush()

        return self.uploader.run(publish())

    async def outage(self, process, seconds):
        process.host.unplug()
        await asyncio.sleep(seconds)
        process.host.plug()

    async def duration_of(self, awaitable):
        began = self.world.now
        await awaitable
        return self.world.now - began


def numbers(process):
    return [number for number, _ in process.values]


@pytest.mark.parametrize("small_mesh", [16, 0], ids=["connected", "solicited"])
@pytest.mark.parametrize("seconds", [8, 120])
@pytest.mark.parametrize("cable", ["uploader", "collector"])
@simulated
async def test_an_upload_outlasts_an_outage(world, cable, seconds, small_mesh):
    site = await Site(world).open(small_mesh=small_mesh)
    collector = await site.reader(small_mesh=small_mesh)
    await site.reader("viewer", latest=True)
    await site.expect()
    upload = site.upload()
    await asyncio.sleep(0.5)
    await site.outage(site.uploader if cable == "uploader" else collector, seconds)
    await upload
    assert (numbers(collector), site.node.statistics().publish_dropped) == (BLOCKS, 0)


@simulated
async def test_an_upload_may_begin_during_the_outage(world):
    site = await Site(world).open()
    collector = await site.reader()
    await site.expect()
    outage = asyncio.ensure_future(site.outage(collector, 60))
    await asyncio.sleep(30)
    await asyncio.gather(site.upload(), outage)
    assert numbers(collector) == BLOCKS


@pytest.mark.parametrize(("cable", "count"), [("uploader", 1), ("uploader", 4), ("collector", 4)])
@pytest.mark.parametrize("multicast", [True, False])
@simulated
async def test_all_collectors_get_the_whole_upload(world, multicast, cable, count):
    site = await Site(world).open(multicast=multicast)
    collectors = [await site.reader(f"collector{number}") for number in range(4)]
    await site.expect(count)
    upload = site.upload()
    await asyncio.sleep(1)
    assert site.node.statistics().multicast_subscribers == 4 * multicast
    await site.outage(site.uploader if cable == "uploader" else collectors[0], 30)
    await upload
    assert [*map(numbers, collectors)] == [BLOCKS] * 4


@pytest.mark.parametrize("expired", [None, 20], ids=["wired", "slow to expire"])
@pytest.mark.parametrize("returns", [True, False])
@simulated
async def test_a_leaving_node_waits_through_an_outage(world, caplog, returns, expired):
    site = await Site(world).open(expired=expired)
    collector = await site.reader()
    await site.expect()
    await site.uploader.run(site.node.publish(TOPIC, "end", wait=True))
    collector.host.unplug()
    leaving = asyncio.ensure_future(site.duration_of(site.uploader.exit()))
    await asyncio.sleep(119)
    if returns:
        collector.host.plug()
    assert 119 < await leaving < 150
    assert collector.values == ["end"] * returns
    assert ("has not confirmed" in caplog.text) != returns
    assert "wait up to two minutes, or a few seconds after a SIGTERM that covey.run handles" in caplog.text


@pytest.mark.parametrize("moment", [0, 0.5], ids=["before", "during"])
@pytest.mark.parametrize(("fault", "least", "most"), [("unplug", 120, 140), ("kill", 0, 10)])
@simulated
async def test_flush_raises_once_if_a_needed_subscriber_is_given_up(world, fault, least, most, moment):
    site = await Site(world).open()
    collector, _ = await site.reader(), await site.reader("second")
    await site.expect(2)
    end = collector.kill if fault == "kill" else collector.host.unplug
    if moment:
        asyncio.get_running_loop().call_later(moment, end)
    else:
        end()
        await asyncio.sleep(5)
    began = world.now
    with pytest.raises(TimeoutError, match="'collector' has died or stayed cut off"):
        await site.upload()
    assert least < world.now - began < most
    await site.uploader.run(site.node.flush())


@simulated
async def test_a_new_collector_ends_the_wait_and_flush_reports_the_gap(world):
    site = await Site(world).open()
    collector = await site.reader()
    await site.expect()
    upload = site.upload()
    await asyncio.sleep(0.5)
    collector.host.unplug()
    await asyncio.sleep(20)
    successor = await site.reader("successor")
    with pytest.raises(TimeoutError, match="'collector'"):
        await asyncio.wait_for(upload, 5)
    assert numbers(successor)[-1] == BLOCKS[-1]


@pytest.mark.parametrize("is_collector_cut_off", [False, True])
@simulated
async def test_a_sleeping_viewer_neither_stalls_nor_fails_an_upload(world, is_collector_cut_off):
    site = await Site(world).open()
    collector, viewer = await site.reader(), await site.reader("viewer")
    await site.expect()
    upload = site.upload()
    await asyncio.sleep(0.5)
    viewer.host.unplug()
    if is_collector_cut_off:
        await site.outage(collector, 20)
    assert await site.duration_of(upload) < 25
    assert numbers(collector) == BLOCKS


@pytest.mark.parametrize("program", ["plain messages", "another topic", "count of 0", "no call"])
@simulated
async def test_other_programs_do_not_wait_for_a_sleeping_viewer(world, program):
    site = await Site(world).open()
    viewer = await site.reader("viewer")
    if program != "no call":
        await site.expect()
    if program == "count of 0":
        await site.expect(0)
    viewer.host.unplug()
    topic = "logs/2" if program == "another topic" else TOPIC
    assert await site.duration_of(site.upload(topic, wait=program != "plain messages")) < 6
    assert await site.duration_of(site.uploader.exit()) < 6


@simulated
async def test_an_absent_subscriber_does_not_stall_the_collector_of_another_topic(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.publishing.outages.MAX_QUEUED_BYTES", 500_000)
    site = await Site(world).open()
    viewer, collector = await site.reader("viewer"), await site.reader(pattern="logs/2")
    await site.expect()
    viewer.host.unplug()
    await site.uploader.run(site.node.publish(TOPIC, "status", wait=True))
    assert await site.duration_of(site.upload("logs/2", flushes=False)) < 10
    await asyncio.sleep(1)
    assert numbers(collector) == BLOCKS


@simulated
async def test_pub_does_not_wait_for_a_sleeping_viewer(world):
    site = Site(world)
    viewer = await site.reader("viewer")
    uploader = world.host("uploader", site.lan).process("uploader")

    async def lines():
        viewer.host.unplug()
        for _ in BLOCKS:
            yield [bytes(50_000)]

    node = uploader.call(covey.Node, "uploader", discover="beacon")
    assert await site.duration_of(uploader.run(pub.publish(node, TOPIC, lines(), 2))) < 15


@pytest.mark.parametrize("small_mesh", [16, 0], ids=["connected", "solicited"])
@pytest.mark.parametrize("published_after", [0.1, 6])
@simulated
async def test_a_first_message_survives_an_outage_of_two_minutes(world, published_after, small_mesh):
    site = await Site(world).open(small_mesh=small_mesh)
    siren = await site.reader("siren", small_mesh=small_mesh)
    await asyncio.sleep(70)
    outage = asyncio.ensure_future(site.outage(site.uploader, 120))
    await asyncio.sleep(published_after)
    await site.uploader.run(site.node.publish(TOPIC, "alarm"))
    await outage
    await asyncio.sleep(15)
    assert siren.values == ["alarm"]


@pytest.mark.parametrize(
    ("error", "outlasts"),
    [(SystemExit(1), True), (SystemExit(143), False), (TimeoutError(), False)],
    ids=repr,
)
@simulated
async def test_only_a_signal_or_a_timeout_ends_an_upload_during_an_outage(world, error, outlasts):
    site = await Site(world).open()
    collector = await site.reader()
    await site.expect()
    outage = asyncio.create_task(site.outage(collector, 40))
    await asyncio.sleep(8)
    await site.uploader.run(site.node.publish(TOPIC, (0, b""), wait=True))
    seconds = await site.duration_of(site.uploader.run(site.node.__aexit__(type(error), error, None)))
    await outage
    assert (seconds > 15, numbers(collector)) == (outlasts, [0] * outlasts)


@pytest.mark.parametrize("has_met", [True, False])
@pytest.mark.parametrize("block", [3, 20])
@simulated
async def test_the_log_names_a_subscriber_for_which_publish_has_waited_five_seconds(
    world, caplog, monkeypatch, has_met, block
):
    monkeypatch.setattr("covey.mesh.topics.publishing.recipient.MAX_QUEUED_BYTES", 200_000)
    site = Site(world)
    notebook = await site.reader("notebook")
    await asyncio.sleep(5)
    if has_met:
        await site.open()
        await site.expect()
    notebook.block(block)
    if not has_met:
        await site.open()
    site.uploader.host.interface.bandwidth = 100_000_000
    for _ in range(8):  # The kernels take the first megabytes.
        await site.upload(flushes=False)
    await site.uploader.exit()
    assert numbers(notebook) == 8 * BLOCKS
    assert caplog.text.count("waits for subscriber 'notebook'") == (block > 5)
