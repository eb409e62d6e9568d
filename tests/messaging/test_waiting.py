"""Waiting: waiters wake in FIFO order, and no wake-up is lost to a cancellation."""

import asyncio
import sys

import pytest

from covey.errors import SocketClosed
from covey.messaging.waiting import Pending, ResumingQueue, WaitQueue


async def settle() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


async def test_waiters_are_woken_in_order() -> None:
    queue = WaitQueue()
    woken: list[int] = []

    async def wait(number: int) -> None:
        await queue.wait()
        woken.append(number)

    async with asyncio.TaskGroup() as group:
        for number in range(3):
            group.create_task(wait(number))
        await settle()
        queue.wake(1)
        await settle()
        assert woken == [0]
        queue.wake_all()
    assert woken == [0, 1, 2]
    assert not queue


async def test_a_wake_up_of_a_cancelled_waiter_goes_to_the_next() -> None:
    queue = WaitQueue()
    first = asyncio.create_task(queue.wait())
    second = asyncio.create_task(queue.wait())
    await settle()
    queue.wake(1)
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first
    await asyncio.wait_for(second, 60)


async def test_a_cancelled_waiter_leaves_the_queue() -> None:
    queue = WaitQueue()
    task = asyncio.create_task(queue.wait())
    await settle()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not queue


async def test_failure_reaches_current_and_later_waiters() -> None:
    queue = WaitQueue()
    task = asyncio.create_task(queue.wait())
    await settle()
    queue.fail(SocketClosed("gone"))
    with pytest.raises(SocketClosed):
        await task
    with pytest.raises(SocketClosed):
        await queue.wait()


async def test_a_resumed_waiter_runs_before_the_call_returns() -> None:
    queue, log = ResumingQueue(), list[str]()

    async def wait(name: str) -> None:
        await queue.wait()
        log.append(name)

    def resume() -> None:
        queue.resume(2)
        log.append("returned")

    async with asyncio.TaskGroup() as group:
        for name in ("first", "second", "third"):
            group.create_task(wait(name))
        await settle()
        asyncio.get_running_loop().call_soon(resume)
        await settle()
        assert log == ["first", "returned", "second"]
        queue.resume(1)  # Inside a task, the waiter cannot run immediately.
        assert log[3:] == []
        await settle()
        assert log[3:] == ["third"]


async def test_resuming_skips_cancelled_waiters() -> None:
    queue = ResumingQueue()
    cancelled, waiting = asyncio.create_task(queue.wait()), asyncio.create_task(queue.wait())
    await settle()
    cancelled.cancel()
    asyncio.get_running_loop().call_soon(queue.resume, 1)
    await asyncio.wait_for(waiting, 60)
    assert cancelled.cancelled()


def test_a_resumed_task_that_ends_the_program_does_not_interrupt_the_caller() -> None:
    log: list[str] = []

    async def main() -> None:
        queue = ResumingQueue()

        def resume() -> None:
            queue.resume(1)
            log.append("returned")

        asyncio.get_running_loop().call_later(0, resume)
        await queue.wait()
        sys.exit(3)

    with pytest.raises(SystemExit, match="3"):
        asyncio.run(main())
    assert log == ["returned"]


@pytest.mark.parametrize("order", [list, reversed])
async def test_a_wait_for_many_items_examines_only_a_few_after_each_event(order) -> None:
    unfinished, checks, changed = set(range(1000)), [], WaitQueue()
    pending = Pending(range(1000), lambda item: checks.append(item) or item in unfinished)
    waiting = asyncio.create_task(pending.wait(changed))
    for item in order(range(1000)):
        await settle()
        assert not waiting.done()
        unfinished.remove(item)
        changed.wake_all()
    await settle()
    assert waiting.done()
    assert len(checks) < 10_000


def test_all_pending_items_get_their_turn() -> None:
    checks = []
    pending = Pending(range(20), lambda item: checks.append(item) or True)
    assert all(pending.remains() for _ in range(3))
    assert set(checks) == set(range(20))
