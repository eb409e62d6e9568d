"""Retained messages that outlive all brokers."""

from __future__ import annotations

import sqlite3

import pytest

from covey.errors import ResourceError


async def say(client, topic, payload, **options):
    client.publish(topic, payload, qos=1, retain=True, **options)
    await client.read()


@pytest.mark.integration
async def test_retained_messages_outlive_a_restart_and_cleared_ones_do_not_come_back(
    serve, connect, tmp_path
):
    store = str(tmp_path / "retained.db")
    port, node = await serve(store=store)
    client = await connect(port, "c", version=5)
    for number in range(3):
        await say(client, f"lamp/{number}", b"on", properties={0x26: [("a", "b")]})
    await say(client, "lamp/1", b"")
    await serve.stops[node]()
    port, node = await serve(store=store)
    client = await connect(port, "d", version=5)
    await client.subscribe("lamp/#")
    got = sorted([await client.read(), await client.read()])
    assert [heard[1] for heard in got] == [b"\0\6lamp/%d\7\x26\0\1a\0\1bon" % number for number in (0, 2)]
    assert [message.topic for message in await node.get("lamp/")] == ["lamp/0", "lamp/2"]


@pytest.mark.integration
async def test_a_file_serves_one_broker_and_nothing_else(serve, tmp_path):
    store = str(tmp_path / "retained.db")
    await serve(store=store)
    with pytest.raises(ResourceError, match="another broker uses it"):
        await serve("other", store=store)
    other = str(tmp_path / "other.db")
    with sqlite3.connect(other) as database:
        database.execute("CREATE TABLE mine (x)")
    database.close()
    with pytest.raises(ResourceError, match="is not a file of"):
        await serve("third", store=other)
