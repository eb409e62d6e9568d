"""`Node.publish_many` between two nodes."""

from __future__ import annotations

import asyncio

import pytest

import covey


async def test_values_of_all_sizes_and_types_arrive_in_order(loopback):
    values = [b"a", b"b", b"", 7, 8, {"x": 1}, "text", b"last" * 1000] * 50
    async with (
        covey.Node("one", interface=loopback) as one,
        covey.Node("other", interface=loopback) as other,
        other.subscribe("t") as messages,
        asyncio.timeout(60),
    ):
        await one.wait_subscribed("t")
        assert await one.publish_many("t", iter(values)) == 1
        assert [(await anext(messages)).value for _ in values] == values
        assert await one.publish_many("t", [], wait=True) == 0
        await one.publish_many("t", [b"21.5", b"on", b"\xff"], encoding="any")
        assert [(await anext(messages)).value for _ in range(3)] == [21.5, "on", b"\xff"]


@pytest.mark.parametrize(
    ("last", "properties"),
    [(bytes(101), None), ("x" * 101, None), ("x" * 100, {"unit": "m"})],
    ids=["bytes", "text", "with properties"],
)
async def test_nothing_is_published_if_one_value_is_too_large(loopback, monkeypatch, last, properties):
    for module in ("encoding", "publishing.table"):
        monkeypatch.setattr(f"covey.mesh.topics.{module}.MAX_FRAME_SIZE", 100)
    async with covey.Node(interface=loopback, settle=0) as node:
        with pytest.raises(covey.MessageTooLarge):
            await node.publish_many("t", [b"first", last], properties=properties)
        assert node.statistics().published == 0
