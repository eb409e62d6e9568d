"""A timer that is postponed only on request, and timeouts that work during cleanup."""

import asyncio
from math import inf

import pytest

from covey.util import timers
from covey.util.timers import EarliestTimer


@pytest.mark.parametrize("delays", [(0.0, 3600.0), (3600.0, 0.0), (inf, 0.0, inf)])
async def test_the_earliest_time_wins(delays: tuple[float, ...]) -> None:
    called = asyncio.Event()
    timer = EarliestTimer(called.set)
    for delay in delays:
        timer.set(asyncio.get_running_loop().time() + delay)
    async with asyncio.timeout(60):
        await called.wait()
    assert timer.handle is None


@pytest.mark.parametrize(("tolerance", "is_late"), [(3600.0, False), (0.5, True)])
async def test_lateness_is_remembered(tolerance: float, *, is_late: bool) -> None:
    called = asyncio.Event()
    timer = EarliestTimer(called.set, tolerance)
    timer.set(asyncio.get_running_loop().time() - 1.0)
    async with asyncio.timeout(60):
        await called.wait()
    assert timer.was_late(within=3600.0) == is_late
    assert not timer.was_late(within=0.0)


async def test_a_timer_can_be_moved_both_ways_until_it_is_due() -> None:
    timer, now = EarliestTimer(lambda: None), asyncio.get_running_loop().time()
    for due in (now + 3600, now + 7200, now + 1800):
        timer.move(due)
        assert timer.handle is not None
        assert timer.handle.when() == due
    timer.move(-inf)
    handle = timer.handle
    timer.move(now + 3600)
    assert timer.handle is handle
    timer.cancel()


@pytest.mark.parametrize("method", [EarliestTimer.set, EarliestTimer.move])
@pytest.mark.parametrize("delay", [3600, inf], ids=["pending", "idle"])
async def test_a_cancelled_timer_can_be_set_only_after_a_reset(method, delay) -> None:
    timer, now = EarliestTimer(lambda: None), asyncio.get_running_loop().time()
    timer.set(now + delay)
    timer.cancel()
    method(timer, now)
    assert timer.handle is None
    timer.reset()
    method(timer, now + 7200)
    assert timer.handle.when() == now + 7200
    timer.cancel()


@pytest.mark.parametrize("is_cancelled_again", [False, True])
async def test_a_timeout_expires_during_the_cleanup_of_a_cancelled_task(is_cancelled_again):
    async def clean_up():
        asyncio.current_task().cancel()
        try:
            await asyncio.Event().wait()
        finally:
            async with timers.timeout(0):
                if is_cancelled_again:
                    asyncio.current_task().cancel()
                await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError if is_cancelled_again else TimeoutError):
        await asyncio.create_task(clean_up())


async def test_a_timeout_that_is_entered_outside_a_task_yields_first():
    async def enter():
        async with timers.timeout(1):
            pytest.fail("the timeout has no task to cancel")

    coroutine = enter()
    first_step = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_soon(lambda: first_step.set_result(coroutine.send(None)))
    assert await first_step is None
    coroutine.close()
