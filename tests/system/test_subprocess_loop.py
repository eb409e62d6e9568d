"""Work in another thread's event loop."""

import asyncio
import threading

import pytest

from covey.system.subprocess_loop import _in_new_loop
from tests.waiting import until


@pytest.fixture
def never_blocks():
    """Creating and closing a loop counts as blocking."""


async def test_results_and_errors_reach_the_caller():
    async def fail():
        raise ValueError("no")

    assert await _in_new_loop(lambda: asyncio.sleep(0, 7), asyncio.new_event_loop) == 7
    with pytest.raises(ValueError, match="no"):
        await _in_new_loop(fail, asyncio.new_event_loop)


async def test_cancellation_waits_for_the_cleanup():
    started, cleaned = threading.Event(), threading.Event()

    async def work():
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            cleaned.set()

    task = asyncio.create_task(_in_new_loop(work, asyncio.new_event_loop))
    await until(started.is_set)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert cleaned.is_set()
