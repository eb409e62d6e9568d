"""Messages with `wait=True` arrive, or their publisher learns that they may not have."""

import asyncio

import pytest

import covey
from covey.mesh.topics.publishing import closing
from covey.tools.commands import pub
from tests.simulation import TCP, simulated
from tests.simulation.scenarios.test_interest import listen, start
from tests.simulation.world.tcp import SYN

pytestmark = pytest.mark.integration


async def start_pair(world, *, small_mesh=16):
    lan = world.link()
    return [await start(world.host(name, lan), small_mesh=small_mesh) for name in ("uploader", "archive")]


async def flush_in_vain(uploader, fate="died"):
    with pytest.raises(TimeoutError, match=f"'archive' has {fate}"):
        await uploader.run(uploader.node.flush())


def warnings(caplog):
    """Return the reports of losses."""
    return [
        record.getMessage()
        for record in caplog.records
        if record.name.startswith("covey.mesh.topics.publishing") and not record.name.endswith("outages")
    ]


@pytest.mark.parametrize("flushes", [True, False], ids=["flush", "leave"])
@pytest.mark.parametrize("fault", ["kill", "unplug", "goodbye", "unsubscribe"])
@simulated
async def test_unconfirmed_messages_are_counted_and_reported_once_if_their_subscriber_dies(
    world, caplog, fault, flushes
):
    uploader, archive = await start_pair(world)
    node = uploader.node
    subscription, values = await listen(archive, "logs/")
    await uploader.run(node.wait_subscribed("logs/1"))
    await uploader.run(node.publish_many("logs/1", range(10), wait=True))
    await uploader.run(node.flush())
    if fault == "unplug":
        archive.host.unplug()
    await uploader.run(node.publish_many("logs/1", range(7), wait=True))
    if fault == "kill":
        archive.kill()
    elif fault == "goodbye":
        await asyncio.sleep(0.1)
        await archive.exit()
    elif fault == "unsubscribe":
        await asyncio.sleep(0.1)
        await archive.run(subscription.__aexit__(None, None, None))
        await asyncio.sleep(0.1)
        archive.kill()
    if flushes:
        has_died = fault in ("kill", "unplug")
        await (flush_in_vain(uploader) if has_died else uploader.run(node.flush(timeout=60)))
        await asyncio.sleep(5)
    await uploader.exit()
    if fault in ("goodbye", "unsubscribe"):
        assert (node.statistics().publish_dropped, warnings(caplog)) == (0, [])
    else:
        assert node.statistics().publish_dropped == 7
        (warning,) = warnings(caplog)
        assert "subscriber 'archive'" in warning
    assert values[:10] == [*range(10)]


@simulated
async def test_the_warning_counts_a_message_once_for_overlapping_subscriptions(world, caplog):
    uploader, archive = await start_pair(world)
    node = uploader.node
    await listen(archive, "logs/")
    await listen(archive, "logs/1")
    await uploader.run(node.wait_subscribed("logs/1"))
    await asyncio.sleep(1)
    archive.host.unplug()
    await uploader.run(node.publish_many("logs/1", range(7), wait=True))
    await flush_in_vain(uploader)
    (warning,) = warnings(caplog)
    assert "has not confirmed 7 messages" in warning
    assert node.statistics().publish_dropped == 2 * 7


@simulated
async def test_the_death_of_a_subscriber_counts_no_other_messages(world, caplog):
    uploader, archive = await start_pair(world)
    node = uploader.node
    await listen(archive, "logs/")
    await uploader.run(node.wait_subscribed("logs/1"))
    await uploader.run(node.publish("logs/1", 1, wait=True))
    await uploader.run(node.flush())
    await uploader.run(node.publish("logs/1", 2))
    archive.kill()
    await asyncio.sleep(10)
    assert (node.statistics().publish_dropped, warnings(caplog)) == (0, [])


@pytest.mark.parametrize("fault", ["kill", "unplug", "goodbye"])
@simulated
async def test_messages_that_wait_for_a_subscriber_are_counted_if_it_ends(world, caplog, fault):
    uploader, archive = await start_pair(world)
    node = uploader.node
    subscription = await archive.enter(archive.call(archive.node.subscribe, "logs/"))

    async def read_slowly():
        async for _ in subscription:
            await asyncio.sleep(0.2)

    archive.run(read_slowly())
    await uploader.run(node.wait_subscribed("logs/1"))
    for lines in (1000, 26_000):
        await uploader.run(node.publish_many("logs/1", range(lines), wait=True))
        await uploader.run(node.flush())
    last = uploader.run(node.publish("logs/1", "the end", wait=True))
    await asyncio.sleep(1)
    assert not last.done()
    if fault == "goodbye":
        await archive.exit()
    elif fault == "kill":
        archive.kill()
    else:
        archive.host.unplug()
    await last
    await flush_in_vain(uploader, "left" if fault == "goodbye" else "died")
    assert (node.statistics().publish_dropped, len(warnings(caplog))) == (1, 1)


@pytest.mark.parametrize("lines_after", [0, 2])
@pytest.mark.parametrize("fault", ["kill", "goodbye"])
@simulated
async def test_pub_fails_if_one_of_two_subscribers_dies_between_its_lines(world, fault, lines_after):
    lan = world.link()
    archive, monitor = [await start(world.host(name, lan), small_mesh=16) for name in ("archive", "monitor")]
    for process in (archive, monitor):
        await listen(process, "logs/")
    uploader = world.host("uploader", lan).process("uploader")
    may_continue = asyncio.Event()

    async def lines():
        yield [b"first"]
        await may_continue.wait()
        for _ in range(lines_after):
            yield [b"later"]

    node = uploader.call(covey.Node, "uploader", discover="beacon")
    publishing = uploader.run(pub.publish(node, "logs/1", lines(), 2))
    await asyncio.sleep(10)
    if fault == "kill":
        archive.kill()
    else:
        await archive.exit()
    await asyncio.sleep(10)
    may_continue.set()
    receipt, _ = await publishing
    is_lost = fault == "kill" and lines_after > 0
    assert (receipt.most, receipt.lost_receivers, receipt.is_success) == (2, is_lost, not is_lost)


async def export(node, topic, messages, size):
    for _ in range(messages):
        await node.publish(topic, bytes(size), wait=True)
    await node.flush()


@pytest.mark.parametrize("small_mesh", [16, 0], ids=["connected", "solicited"])
@pytest.mark.parametrize(("latency", "megabytes"), [(0, 5), (0, 40), (0.02, 5), (0.02, 40)])
@pytest.mark.parametrize("topic", ["export", "export/{job}"], ids=["same-topic", "new-topics"])
@simulated
async def test_subscribe_then_call_gets_every_message_each_time(world, small_mesh, latency, megabytes, topic):
    server, client = await start_pair(world, small_mesh=small_mesh)
    world.delay(latency, lambda *_: True)

    async def serve(request):
        await export(server.node, request.value, 10, megabytes * 100_000)

    async def fetch(topic):
        async with client.node.subscribe(topic) as parts:
            await client.node.call("export", topic, timeout=60)
            return len(await parts.next_many())

    await server.enter(server.call(server.node.serve, "export", serve))
    for job, pause in enumerate((0, 70, 70, 0, 1, 33)):
        await asyncio.sleep(pause)
        assert await client.run(fetch(topic.format(job=job))) == 10


@pytest.mark.parametrize(("topic", "waits"), [("logs/1", 1), ("other", 0)])
@simulated
async def test_an_unreachable_subscriber_holds_up_only_its_own_topic_and_only_once(world, topic, waits):
    uploader, archive = await start_pair(world)
    await uploader.run(uploader.node.publish("status", 1))
    await asyncio.sleep(70)
    world.drop(lambda packet, _: packet.protocol is TCP and packet.header.kind == SYN)
    await listen(archive, "logs/")
    await asyncio.sleep(0.5)
    began = world.now
    for _ in range(100):
        await uploader.run(uploader.node.publish(topic, bytes(1 << 20), wait=True))
    assert world.now - began == pytest.approx(5 * waits, abs=0.5)


@pytest.mark.parametrize("wait", [True, False])
@simulated
async def test_leaving_over_a_slow_link_takes_few_wake_ups(world, monkeypatch, wait):
    uploader, archive = await start_pair(world)
    _, values = await listen(archive, "logs/")
    await uploader.run(uploader.node.wait_subscribed("logs/1"))
    world.delay(0.3, lambda *_: True)
    uploader.host.interface.bandwidth = 20_000
    await asyncio.sleep(10)
    await uploader.run(uploader.node.publish("logs/1", bytes(100_000 if wait else 100), wait=wait))
    checks, has_unsent = [], closing.has_unsent
    monkeypatch.setattr(closing, "has_unsent", lambda pipe: checks.append(pipe) or has_unsent(pipe))
    began = world.now
    await uploader.exit()
    assert len(values) == 1
    assert len(checks) < 80 + 20 * (world.now - began)
