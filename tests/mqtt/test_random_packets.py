"""Random packets in random pieces: valid ones arrive whole and in order, and broken ones harm only their sender."""

import asyncio
import random

import pytest

from covey.mqtt.protocol.packets import encode_properties, field, packet
from covey.util import unexpected
from tests.waiting import until

from .helpers import meet

MESSAGES = 1000


def random_stream(rng, version):
    """Return PUBLISH packets, and the topics and payloads in them."""
    sent, stream, topic = [], [], "f/a"
    for number in range(MESSAGES):
        if rng.random() < 0.3:
            topic = f"f/{rng.choice('abcd')}{rng.choice(['', '/x', '/ü'])}"
        size = rng.choice([0, 1, 4, 4, 4, 5, 90, 120, 128, rng.randrange(400), 20_000])
        payload = (b"%d " % number * 10_000)[:size]
        qos = rng.choice([0, 0, 1])
        middle = (number + 1).to_bytes(2) if qos else b""
        if version == 5:
            middle += encode_properties({0x26: [("a", "b")]} if rng.random() < 0.1 else {})
        stream.append(packet(0x30 | qos << 1, field(topic) + middle + payload))
        sent.append((topic, payload, False))
    return b"".join(stream), sent


@pytest.mark.integration
@pytest.mark.parametrize("version", [4, 5])
async def test_streams_in_any_pieces_reach_every_kind_of_subscriber(serve, connect, version):
    (here, node), (there, _) = await serve("one"), await serve("other")
    rng = random.Random(version)
    readers = []
    for port in (here, there):
        for its_version in (4, 5):
            readers.append(reader := await connect(port, f"{port}{its_version}", version=its_version))
            await reader.subscribe("f/#", qos=rng.choice([0, 1]))
    await node.wait_subscribed("f/a", timeout=20)
    writer = await connect(here, "writer", version=version)
    stream, sent = random_stream(rng, version)

    async def write():
        rest = stream
        while rest:
            size = rng.choice([1, 2, 3, 50, 1000, 20_000])
            writer.send(rest[:size])
            rest = rest[size:]
            await writer.writer.drain()
            await asyncio.sleep(0)

    async def read(reader):
        return [await reader.message() for _ in sent]

    async with asyncio.TaskGroup() as tasks:
        got = [tasks.create_task(read(reader)) for reader in readers]
        tasks.create_task(write())
    assert [task.result() == sent for task in got] == [True] * 4


@pytest.mark.integration
async def test_broken_packets_end_only_the_connection_that_sent_them(serve, connect):
    port, _ = await serve()
    rng = random.Random(32)
    witness = await connect(port, "witness")
    await witness.subscribe("witness")
    kinds = [rng.randrange(256) for _ in range(200)]
    for number, first in enumerate(kinds):
        client = await connect(port, f"c{number}", version=rng.choice([4, 5]))
        body = bytearray(
            field(rng.choice(["f", "f/+", "$share/a/b", "$call/x/1"])) + rng.randbytes(rng.randrange(40))
        )
        if rng.random() < 0.5:
            body = bytearray(b"\0\1\0") + body
        client.send(packet(first, bytes(body)) + rng.randbytes(rng.randrange(8)))
        client.abort() if rng.random() < 0.5 else await client.close()
    witness.publish("witness", b"well")
    assert await witness.message() == ("witness", b"well", False)


@pytest.mark.integration
@pytest.mark.parametrize("actions", [600, pytest.param(1500, marks=pytest.mark.repetition)])
async def test_random_clients_at_two_brokers_cause_no_error_and_leave_nothing_behind(serve, connect, actions):
    (here, one), (there, other) = await serve("one"), await serve("other")
    await meet(serve, one, other)
    rng, errors, clients = random.Random(5), unexpected.count(), {}

    def name(*levels):
        return "/".join(rng.choices(levels, k=rng.randint(1, 3)))

    for _ in range(actions):
        identifier, action = f"c{rng.randrange(8)}", rng.random()
        client = clients.get(identifier)
        if client is None or action < 0.03:
            will = rng.choice([None, (name("a", "b"), b"lost", rng.randrange(3), rng.random() < 0.5)])
            lasts = rng.random() < 0.5
            clients[identifier] = await connect(
                rng.choice([here, there]),
                identifier,
                version=5,
                clean=not lasts,
                expiry=100 * lasts,
                will=will,
            )
        elif action < 0.05:
            clients.pop(identifier).abort()
        elif action < 0.45:
            prefix = rng.choice(["", "", "", "$share/g/", "$serve/"])
            wanted = field(
                prefix + name("a", "b", "+", str(rng.randrange(50))) + rng.choice(["", "/#", "/+"])
            )
            is_subscribe = action < 0.35
            client.send(packet(0x82 if is_subscribe else 0xA2, b"\0\1\0" + wanted + b"\1" * is_subscribe))
        else:
            topic = rng.choice(["", "", "", "$call/"]) + name("a", "b")
            client.publish(topic, rng.choice([b"", b"x"]), qos=rng.randrange(3), retain=rng.random() < 0.3)
        await asyncio.sleep(0)
    for number in range(8):
        await (await connect(here, f"c{number}")).leave()
    brokers = [serve.brokers[node] for node in (one, other)]

    def retained(broker):
        return {
            retained.batch.topic: retained.batch.payloads
            for retained in broker.exchange.retention.messages.all()
        }

    await until(
        lambda: not any(broker.accounts.state_bytes or broker.accounts.queue_bytes for broker in brokers)
    )
    await until(lambda: retained(brokers[0]) == retained(brokers[1]))
    assert unexpected.count() == errors
