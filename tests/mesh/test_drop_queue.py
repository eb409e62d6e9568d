"""Queues in front of slow readers."""

import asyncio

import pytest

from covey.mesh.streams import DropQueue


def contents(queue: DropQueue[int]) -> list[int]:
    return [queue.get_nowait() for _ in range(len(queue))]


def test_keeps_the_newest_and_counts_the_rest() -> None:
    queue: DropQueue[int] = DropQueue(3, 1000)
    for number in range(10):
        queue.put(number, 1)
    assert queue.dropped == 7
    assert contents(queue) == [7, 8, 9]


def test_bytes_are_bounded_too() -> None:
    queue: DropQueue[int] = DropQueue(100, 10)
    for number in range(6):
        queue.put(number, 4)
    assert contents(queue) == [3, 4, 5]


def test_a_large_item_is_evicted_only_when_newer_items_fill_the_limit() -> None:
    queue: DropQueue[int] = DropQueue(100, 10)
    queue.put(0, 1_000_000)
    queue.put(1, 4)
    assert contents(queue) == [0, 1]
    queue.put(2, 1_000_000)
    queue.put(3, 10)
    assert contents(queue) == [3]
    assert queue.dropped == 1


async def test_a_waiting_reader_is_woken_and_loses_nothing_when_cancelled() -> None:
    queue: DropQueue[int] = DropQueue(3, 1000)
    for _ in range(2):
        reader = asyncio.create_task(queue.wait())
        await asyncio.sleep(0)
        queue.put(1, 1)
        reader.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reader
        await queue.wait()
        assert contents(queue) == [1]


async def test_ends_after_what_is_queued() -> None:
    queue: DropQueue[int] = DropQueue(3, 1000)
    queue.put(1, 1)
    queue.end()
    await queue.wait()
    queue.clear()
    with pytest.raises(StopAsyncIteration):
        await queue.wait()


async def test_ending_wakes_the_reader() -> None:
    queue: DropQueue[int] = DropQueue(3, 1000)
    reader = asyncio.create_task(queue.wait())
    await asyncio.sleep(0)
    queue.end()
    result = await asyncio.gather(reader, return_exceptions=True)
    assert isinstance(result[0], StopAsyncIteration)


async def test_several_readers_share_the_items() -> None:
    queue: DropQueue[int] = DropQueue(3, 1000)

    async def read() -> int:
        await queue.wait()
        return queue.get_nowait()

    readers = [asyncio.create_task(read()) for _ in range(2)]
    await asyncio.sleep(0)
    queue.put(1, 1)
    await asyncio.sleep(0)
    queue.put(2, 1)
    async with asyncio.timeout(60):
        assert sorted(await asyncio.gather(*readers)) == [1, 2]
