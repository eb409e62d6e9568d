"""Traffic as reported by the publishers."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any

import numpy
import pytest

from covey.mesh.topics.subscribing.traffic import _Meter

Factory = Callable[..., Awaitable[Any]]


@pytest.mark.integration
async def test_counters_show_what_was_published(enter: Factory) -> None:
    watching, publisher, subscriber = (
        await enter("watching"),
        await enter("publisher"),
        await enter("subscriber"),
    )
    async with watching.traffic("t/*") as traffic, subscriber.subscribe("t/a") as heard, asyncio.timeout(60):
        await publisher.wait_subscribed("t/a")
        for number in range(10):
            await publisher.publish("t/a", number)
        await publisher.publish("t/large", bytes(100_000))
        await publisher.publish("other", b"")
        await watching.publish("t/own", "mine")
        while len(found := traffic.topics()) < 3:
            await traffic.wait_change()
        assert [(row.topic, row.publisher.name, row.messages, row.subscribers) for row in found] == [
            ("t/a", "publisher", 10, 1),
            ("t/large", "publisher", 1, 0),
            ("t/own", "watching", 1, 0),
        ]
        assert (found[0].last.value, found[1].last, found[1].size) == (9, None, 100_000)
        await anext(heard)
        for _ in range(100):
            await publisher.publish("t/a", 0)
        while (found := traffic.topics())[0].messages < 110:
            await traffic.wait_change()
        assert found[0].messages_per_second == pytest.approx(100, rel=0.5)
        assert watching.statistics().received == 0
        await publisher.__aexit__(None, None, None)
        while len(traffic.topics()) > 1:
            await traffic.wait_change(0.1)


@pytest.mark.integration
async def test_every_node_reports_what_it_sends_and_to_whom(enter: Factory) -> None:
    watching, camera, display, idle = [
        await enter(name) for name in ("watching", "camera", "display", "idle")
    ]
    async with (
        watching.traffic(nodes=True) as traffic,
        display.subscribe("image") as images,
        idle.serve("upper", lambda call: call.data.upper()),
        asyncio.timeout(30),
    ):
        await camera.wait_subscribed("image")

        async def work() -> None:
            while True:
                await camera.publish("image", bytes(1000))
                await anext(images)
                await display.whisper(camera.uuid, bytes(300))
                await display.call("upper", b"x")
                await asyncio.sleep(0.05)

        async with asyncio.TaskGroup() as tasks:
            working = tasks.create_task(work())
            links, calls = {}, 0.0
            while not (calls and {(camera.uuid, display.uuid), (display.uuid, camera.uuid)} <= links.keys()):
                await traffic.wait_change()
                links = {(link.sender, link.receiver): link for link in traffic.links()}
                calls = sum(service.calls_per_second for node in traffic.nodes() for service in node.services)
            working.cancel()
        sent, answered = links[camera.uuid, display.uuid], links[display.uuid, camera.uuid]
        assert sent.bytes_per_second == pytest.approx(1000 * sent.messages_per_second)
        assert answered.bytes_per_second == pytest.approx(300 * answered.messages_per_second)
        nodes = {node.uuid: node for node in traffic.nodes()}
        assert nodes.keys() == {node.uuid for node in (watching, camera, display, idle)}
        assert {node.machine for node in nodes.values()} == {socket.gethostname()}
        (service,) = nodes[idle.uuid].services
        assert (service.service, service.failures_per_second) == ("upper", 0)
        assert service.calls_per_second > 0
        (topic,) = traffic.topics()
        assert topic.readers == {display.uuid}


async def test_arrays_are_downsampled_for_viewers(enter: Factory) -> None:
    watching, camera = await enter("watching"), await enter("camera")
    await camera.publish("image", numpy.arange(480 * 640, dtype="<u4").reshape(480, 640), keep=True)
    async with watching.traffic("image", values="large") as traffic, asyncio.timeout(60):
        while not (found := traffic.topics()):
            await traffic.wait_change()
        assert found[0].last.value.shape == (160, 214)
        assert found[0].last.value[1, 1] == 3 * 640 + 3
    async with watching.traffic("image") as traffic, asyncio.timeout(60):
        while not (found := traffic.topics()):
            await traffic.wait_change()
        assert (found[0].last, found[0].last_size > 1_000_000, len(found[0].head)) == (None, True, 64)


def test_rates_are_correct_for_frequent_and_rare_messages() -> None:
    often, seldom = _Meter(), _Meter()
    for second in range(31):
        often.read(second, second - 0.01, 50 * second, 5000 * second)
        if second % 10 == 0:
            seldom.read(second, second, second // 10, second)
        if second > 20:
            assert often.rates(second) == pytest.approx((50, 5000))
            assert seldom.rates(second) == pytest.approx((0.1, 1))
    assert often.rates(33) == (0, 0)
    assert seldom.rates(90) == (0, 0)


def test_a_new_topic_has_a_rate_in_its_first_report() -> None:
    new = _Meter(20.0)
    new.read(20.0, 19.9, 50, 5000)
    assert new.rates(20.0) == (50, 5000)


@pytest.mark.integration
async def test_publishers_report_which_subscribers_lose_messages(enter: Factory, monkeypatch) -> None:
    monkeypatch.setattr("covey.mesh.topics.log.cursor.MAX_QUEUED_BYTES", 10 << 20)
    watching, publisher, slow = [await enter(name) for name in ("watching", "publisher", "slow")]
    async with watching.traffic() as traffic, slow.subscribe("t"), asyncio.timeout(60):
        await publisher.wait_subscribed("t")
        await publisher.publish("t", b"")
        while not traffic.topics():
            await traffic.wait_change()
        table = publisher._running.topics.start_publishing()
        for number in range(30_000):  # nobody can read meanwhile
            table.publish("t", bytes(2000 + number % 2))
        while not (lossy := [link for link in traffic.links() if link.missed_per_second]):
            await publisher.publish("t", b"")  # A report that comes late would show the topic as stopped.
            await traffic.wait_change()
        assert [(link.sender, link.receiver) for link in lossy] == [(publisher.uuid, slow.uuid)]
        assert traffic.topics()[0].missed == publisher.statistics().publish_dropped > 0
