"""First mistakes name their remedy."""

import asyncio
import inspect
from collections.abc import Iterable

import pytest

import covey
import covey.blocking

pytestmark = pytest.mark.usefixtures("covey_network")


@pytest.fixture(params=["asyncio", "blocking"])
async def call(request):
    """Return a function that calls a method of a running node, in either API."""
    if request.param == "asyncio":
        async with covey.Node("a") as node:

            async def call_async(method, *args, **options):
                result = getattr(node, method)(*args, **options)
                return await result if inspect.iscoroutine(result) else result

            yield call_async
        return

    def call_blocking(method, *args, **options):
        with covey.blocking.Node("a") as node:
            return getattr(node, method)(*args, **options)

    yield lambda *args, **options: asyncio.to_thread(call_blocking, *args, **options)


async def test_objects_that_need_an_async_statement_say_so():
    async with covey.Node("a") as node:
        async with node.serve("echo", print) as service:
            with pytest.raises(TypeError, match=r"write `async with node\.serve"):
                await service
            with pytest.raises(TypeError, match="needs `async with`"), service:
                pass
        for items in (node.stream("echo"), node.map("echo", [1])):
            with pytest.raises(TypeError, match=r"write `async for \w+ in node\."):
                await items
        with pytest.raises(TypeError, match=r"needs `async for`.*covey\.blocking"):
            list(node.map("echo", [1]))


async def test_other_libraries_do_not_take_a_stream_for_a_synchronous_iterable():
    async with covey.Node("a") as node:
        assert not isinstance(node.stream("echo"), Iterable)


async def test_a_handler_may_still_return_a_stream():
    async with (
        covey.Node("a") as a,
        covey.Node("b") as b,
        a.serve("count", lambda _: iter([1, 2])),
        b.serve("pass", lambda _: b.stream("count")),
    ):
        assert [item async for item in a.stream("pass")] == [1, 2]


async def test_habits_from_other_libraries_name_their_counterparts(call):
    with pytest.raises(TypeError, match=r"\.on_message\(callback\)"):
        await call("subscribe", "temp/", print)
    with pytest.raises(TypeError, match=r"`keep=True`.*`node\.retain"):
        await call("publish", "temp/hall", 21, retain=True)


@pytest.mark.integration
async def test_current_with_a_pattern_points_to_get(caplog):
    async with covey.Node("a") as node:
        assert await node.current("house/*", timeout=0.1) is None
    assert "for a pattern, use get" in caplog.text


async def test_waiting_for_a_misspelt_service_names_a_similar_one():
    async with covey.Node("a") as a, covey.Node("b") as b, b.serve("window", print):
        await a.wait_for_service("window", timeout=60)
        with pytest.raises(TimeoutError, match="did you mean 'window'"):
            await a.wait_for_service("windw", timeout=0)
