import asyncio
import gc

import pytest

from covey.util.shielding import shielded


async def test_the_result_or_the_error_reaches_the_waiter():
    async def fail():
        raise OSError("late")

    assert await shielded(asyncio.sleep(0, "done")) == "done"
    with pytest.raises(OSError, match="late"):
        await shielded(fail())


async def test_work_outlasts_its_waiter_and_then_fails_silently():
    loop = asyncio.get_running_loop()
    reports = []
    loop.set_exception_handler(lambda _, context: reports.append(context))
    work = loop.create_future()
    waiter = asyncio.create_task(shielded(work))
    await asyncio.sleep(0)
    waiter.cancel()
    await asyncio.wait([waiter])
    work.set_exception(OSError("late"))
    await asyncio.sleep(0)
    del work, waiter
    gc.collect()
    assert reports == []
