"""Streams between nodes on the loopback interface, with every kind of handler."""

import asyncio
import itertools
import threading

import pytest

from covey import CallRefused, InvalidValue, ServiceError
from covey.mesh.services.messages import ITEM_OVERHEAD, STREAM_CREDIT
from tests.waiting import until


@pytest.fixture(params=["async", "plain", "thread", "returned"])
def serve(request):
    """Offer a plain generator function as `items`, in one of the forms that a handler can have."""

    def serve(node, generate, **options):
        async def generate_async(call):
            items = generate(call)
            try:
                for item in items:
                    yield item
            finally:
                items.close()

        async def return_generator(call):
            return generate(call)

        handler = {"async": generate_async, "returned": return_generator}.get(request.param, generate)
        return node.serve("items", handler, thread=request.param == "thread", **options)

    return serve


async def test_items_arrive_in_order_and_an_error_after_them(enter, serve):
    a, b = await enter("a"), await enter("b")
    values = [b"", None, "text", {"a": 1}, bytes(300_000), *range(50)]

    def generate(call):
        yield from values[: call.value]
        if call.properties:
            raise ServiceError("broken", code=call.properties["code"])

    async with serve(b, generate):
        for count in (0, 1, len(values)):
            stream = a.stream("items", count)
            assert [item async for item in stream] == values[:count]
            assert stream.is_streamed
            stream = a.stream("items", count, properties={"code": "jam"})
            assert [await anext(stream) for _ in range(count)] == values[:count]
            with pytest.raises(ServiceError, match="broken") as caught:
                await anext(stream)
            assert caught.value.code == "jam"


@pytest.mark.parametrize("way", ["with", "break", "wrong type", "exit"])
async def test_leaving_a_stream_runs_the_finally_of_its_handler(enter, serve, way):
    a, b = await enter("a"), await enter("b")
    threads = []

    def generate(_call):
        threads.append(threading.get_ident())
        try:
            yield from itertools.repeat(bytes(100_000))
        finally:
            threads.append(threading.get_ident())

    async with serve(b, generate) as serving:
        stream = a.stream("items", type=int if way == "wrong type" else bytes)
        if way == "with":
            async with stream:
                await anext(stream)
        elif way == "break":
            async for _ in a.stream("items"):
                break
        elif way == "wrong type":
            with pytest.raises(InvalidValue):
                await anext(stream)
        else:
            await anext(stream)
            await a.__aexit__(None, None, None)
        await until(lambda: len(threads) == 2 and not serving.tasks)
        assert threads[0] == threads[1]


async def test_a_cancelled_reader_cancels_the_handler_although_its_task_is_kept(enter):
    a, b = await enter("a"), await enter("b")
    items = []

    async def drive(_call):
        yield "started"
        await asyncio.Event().wait()

    async def read():
        async for item in a.stream("drive", timeout=None):
            items.append(item)  # noqa: PERF401

    async with b.serve("drive", drive) as serving:
        reader = asyncio.create_task(read())
        await until(lambda: items)
        reader.cancel()
        await until(lambda: not serving.tasks)
        assert reader.cancelled()


async def test_a_slow_reader_holds_the_handler_back_and_keeps_its_slot(enter, serve):
    a, b = await enter("a"), await enter("b")
    size, made = 200_000, []
    most_ahead = STREAM_CREDIT // (size + ITEM_OVERHEAD) + 1

    def generate(_call):
        for number in range(2 * most_ahead):
            made.append(number)
            yield bytes(size)

    async with (
        serve(b, generate, limit=1) as serving,
        a.stream("items") as first,
        a.stream("items") as second,
    ):
        await anext(first)
        waiting = asyncio.ensure_future(anext(second))
        await until(lambda: len(made) >= most_ahead and len(serving.tasks) == 2)
        await asyncio.sleep(0.02)
        assert len(made) == most_ahead
        assert len([item async for item in first]) == 2 * most_ahead - 1
        await waiting


async def test_call_and_map_are_refused_by_a_handler_that_yields(enter, serve):
    a, b = await enter("a"), await enter("b")

    def generate(_call):
        pytest.fail("the handler ran")
        yield

    async with serve(b, generate):
        with pytest.raises(CallRefused, match=r"node\.stream"):
            await a.call("items")
        assert [type(result.error) async for result in a.map("items", [1])] == [CallRefused]


async def test_an_ordinary_service_yields_its_one_answer(enter):
    a, b = await enter("a"), await enter("b")
    async with b.serve("list", lambda _: [1, 2]):
        stream = a.stream("list")
        assert [item async for item in stream] == [[1, 2]]
        assert not stream.is_streamed
