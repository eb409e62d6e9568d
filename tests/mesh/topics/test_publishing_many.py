"""`Node.publish_many` between two nodes."""

import asyncio
import itertools

import pytest

import covey
from tests.blocking.both import on_asyncio, on_blocking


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
    for module in ("encoding", "publishing.batching"):
        monkeypatch.setattr(f"covey.mesh.topics.{module}.MAX_FRAME_SIZE", 100)
    async with covey.Node(interface=loopback, settle=0) as node:
        with pytest.raises(covey.MessageTooLarge):
            await node.publish_many("t", [b"first", last], properties=properties)
        assert node.statistics().published == 0


async def publish_endless_sources(covey, options):
    async with covey.Node(**options) as node:
        for values in (itertools.count(), itertools.repeat(b""), itertools.repeat({"x": 1}), range(10**15)):
            with pytest.raises(covey.MessageTooLarge, match="iterator"):
                await node.publish_many("t", values)
        assert node.statistics().published == 0
        await node.publish_many("t", [bytes(6000)] * 2)
        assert node.statistics().published == 2


@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
def test_an_endless_source_is_refused_but_a_list_may_be_longer(loopback, monkeypatch, run):
    monkeypatch.setattr("covey.mesh.topics.encoding.MAX_FRAME_SIZE", 10_000)
    run(publish_endless_sources, {"interface": loopback, "settle": 0})
