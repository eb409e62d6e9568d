"""First mistakes raise an error, and those that Python cannot explain name their remedy."""

import inspect
from collections.abc import Iterable
from contextlib import AbstractContextManager

import pytest

import covey

pytestmark = pytest.mark.usefixtures("covey_network")


async def test_other_libraries_see_only_the_protocols_that_an_object_has():
    async with covey.Node("a") as node, node.serve("echo", print) as service:
        for result in (service, node.subscribe("t"), node.stream("echo"), node.map("echo", [1])):
            assert not inspect.isawaitable(result)
            assert not isinstance(result, Iterable | AbstractContextManager)


async def test_a_handler_may_return_a_stream():
    async with (
        covey.Node("a") as a,
        covey.Node("b") as b,
        a.serve("count", lambda _: iter([1, 2])),
        b.serve("pass", lambda _: b.stream("count")),
    ):
        assert [item async for item in a.stream("pass")] == [1, 2]


@pytest.mark.integration
async def test_current_with_a_pattern_points_to_get(caplog):
    async with covey.Node("a") as node:
        assert await node.current("house/*", timeout=60) is None
    assert "for a pattern, use get" in caplog.text


async def test_waiting_for_a_misspelt_service_names_a_similar_one():
    async with covey.Node("a") as a, covey.Node("b") as b, b.serve("window", print):
        await a.wait_for_service("window", timeout=60)
        with pytest.raises(TimeoutError, match="did you mean 'window'"):
            await a.wait_for_service("windw", timeout=0)
