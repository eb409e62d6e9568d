"""Delivery of the mesh's messages and kept values to clients with any number of filters."""

import random
import time
from itertools import product

import pytest

import covey
from covey.mqtt.exchange import ingress
from covey.mqtt.protocol.filters import matches
from covey.mqtt.protocol.packets import field, packet
from tests.marks import further_seeds_repeat
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
async def program(loopback):
    async with covey.Node("program", interface=loopback, settle=0) as node:
        yield node


async def unsubscribe(client, name):
    client.send(packet(0xA2, b"\0\1" + field(name)))
    assert (await client.read())[0] == 0xB0


async def test_more_filters_than_a_publisher_accepts_share_a_few_subscriptions(serve, connect, program):
    port, _ = await serve()
    client = await connect(port, "site")
    await client.subscribe("alarm", *(f"cmnd/device{number // 6}/{number % 6}" for number in range(12_000)))
    for topic in ("alarm", "cmnd/device0/0", "cmnd/device1999/5"):
        await program.wait_subscribed(topic)
        await program.publish("cmnd/device2000/0", b"unwanted")
        await program.publish(topic, b"on")
        assert await client.message() == (topic, b"on", False)
    assert await program.publish("camera/front/frame", b"") == 0


async def test_nothing_is_lost_repeated_or_reordered_while_filters_are_merged(
    serve, connect, program, monkeypatch
):
    monkeypatch.setattr(ingress, "MAX_COVERS", 3)
    port, node = await serve()
    steady, restless, rng = await connect(port, "steady"), await connect(port, "restless"), random.Random(3)
    topics = ["a/1/x", "b/2/x", "a/2/y"]
    await steady.subscribe("a/1/x", "b/+/x", "a/2/#")
    for topic in topics:
        await program.wait_subscribed(topic)
    covers = serve.brokers[node].exchange.ingress
    for step in range(20):
        await restless.subscribe(f"{rng.choice('abc')}/{rng.choice('12+')}/{step}")
        for _ in range(2):
            sent = [(rng.choice(topics), b"%d" % number, False) for number in range(20)]
            for topic, payload, _ in sent:
                await program.publish(topic, payload)
            assert [await steady.message() for _ in sent] == sent
            await node.get("nothing")  # The publisher now knows all subscriptions, so the overlap can end.
            for cover in [cover for cover in covers._open if cover not in covers._active]:
                covers._close(cover)


@pytest.mark.parametrize("seed", further_seeds_repeat(range(6)))
async def test_each_message_arrives_once_whatever_the_filters_are(serve, connect, program, monkeypatch, seed):
    monkeypatch.setattr(ingress, "MAX_COVERS", (3, 32)[seed % 2])
    port, node = await serve()
    client, rng = await connect(port, "c"), random.Random(seed)
    levels = ["a", "b", "", "*", "$a"]
    topics = [
        name for count in (1, 2, 3) for parts in product(levels, repeat=count) if (name := "/".join(parts))
    ]
    filters = ["a", "a/b", "end"]  # The mesh's pattern for the first one also matches the second.
    await client.subscribe(*filters)
    for _ in range(6):
        await node.get("nothing")  # The publisher now knows all subscriptions.
        for topic in (*topics, "end"):
            await program.publish(topic, b"")
        got = []
        while (topic := (await client.message())[0]) != "end":
            got.append(topic)
        assert got == [
            topic for topic in topics if any(matches(topic_filter, topic) for topic_filter in filters)
        ], filters
        name = "/".join([*rng.choices([*levels, "+"], k=rng.randint(1, 2)), *rng.choice([[], ["b"], ["#"]])])
        if name and name not in filters:
            filters.append(name)
            await client.subscribe(name)
        if rng.random() < 0.3:
            filters.remove(
                name := rng.choice([topic_filter for topic_filter in filters if topic_filter != "end"])
            )
            await unsubscribe(client, name)


async def test_a_wide_filter_does_not_outlive_its_client(serve, connect, program, monkeypatch):
    monkeypatch.setattr(ingress, "_OVERLAP", 0.05)
    port, _ = await serve()
    curious, device = await connect(port, "curious"), await connect(port, "device")
    await curious.subscribe("#")
    await device.subscribe("lamp/set")
    await program.wait_subscribed("camera")
    await curious.leave()

    async def is_narrow():
        return [await program.publish(topic, b"") for topic in ("camera", "lamp/set")] == [0, 1]

    await until(is_narrow)


async def test_a_kept_value_reaches_each_present_subscriber_once(serve, connect, loopback):
    port, node = await serve()
    gone, first, second = [await connect(port, name) for name in ("gone", "first", "second")]
    for client in (gone, first, second):
        await client.subscribe("robot/#")
    await unsubscribe(gone, "robot/#")
    async with covey.Node("robot", interface=loopback) as robot:
        await robot.keep("robot/state", "ready", sent=time.time() - 60)
        for client in (first, second):
            assert await client.message() == ("robot/state", b"ready", True)
        for name in ("robot/state", "#"):
            late = await connect(port, name)
            await late.subscribe(name)
            assert await late.message() == ("robot/state", b"ready", True)
        await node.get("robot/")
        for client in (gone, first, second, late):
            await client.sync()


async def test_clients_get_only_topics_that_match_and_that_mqtt_allows(serve, connect, program):
    for topic in ("lamp", "lamp/set", "odd/c++", "odd/a\0b"):
        await program.publish(topic, b"x", keep=True)
    port, _ = await serve()
    client = await connect(port, "c")
    await client.subscribe("lamp", "odd/#", "$answer/+")
    assert await client.message() == ("lamp", b"x", True)
    await program.wait_subscribed("odd/fine")
    for topic in ("odd/\x1b[2J", "odd/#", "$answer/1", "odd/fine"):
        await program.publish(topic, b"y")
    assert await client.message() == ("odd/fine", b"y", False)


async def test_a_value_without_a_json_form_affects_only_itself(serve, connect, program):
    port, _ = await serve()
    client = await connect(port, "c")
    await client.subscribe("lab/#")
    await program.wait_subscribed("lab/x")
    await program.publish("lab/odd", {(0, 1): "wall"})
    await program.publish("lab/odd", b"\xc1", encoding="msgpack")
    await program.publish("lab/temp", 21.5)
    while (message := await client.message())[0] == "lab/odd":
        pass
    assert message == ("lab/temp", b"21.5", False)


async def test_a_filter_tells_a_publisher_that_is_already_connected_to_keep_its_order(
    serve, connect, program
):
    port, _ = await serve()
    client = await connect(port, "c")
    for topic in ("a", "b"):
        await client.subscribe(topic)
        await program.wait_subscribed(topic)
    topics = program._running.topics.publisher.log.topics
    assert [cursor.wants_behind for topic in ("a", "b") for cursor in topics[topic].cursors] == [True, True]
