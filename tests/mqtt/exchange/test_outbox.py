"""The order of queued work, and what happens when it is slow."""

import asyncio

import pytest

from covey.errors import OptionError
from covey.mqtt.exchange import outbox
from covey.mqtt.exchange.outbox import Outbox
from covey.util import timers


async def test_work_is_done_in_order_and_at_once_where_nothing_waits():
    done, drained, gate = [], [], asyncio.Event()
    box = Outbox(None, lambda: drained.append(True))

    async def work(number, waits=False):
        if waits:
            await gate.wait()
            await asyncio.sleep(0)
        done.append(number)

    box.submit(work(1))
    assert done == [1]
    box.submit(work(2, waits=True), memory=outbox._MAX_WAITING_BYTES)
    box.submit(work(3), memory=1)
    assert (done, box.is_congested, drained) == ([1], True, [])
    gate.set()
    await box.finish()
    assert (done, box.is_congested, drained) == ([1, 2, 3], False, [True])


async def test_a_timeout_in_the_first_step_does_not_cancel_the_caller():
    box, done = Outbox(None, None), asyncio.Event()

    async def work():
        await timers.wait_event(asyncio.Event(), 0)
        done.set()

    box.submit(work())
    finishing = asyncio.create_task(box.finish())
    await done.wait()
    await finishing
    assert not asyncio.current_task().cancelling()


async def test_a_stuck_subscriber_is_waited_for_once():
    box = Outbox(None, None, timeout=0.01)
    assert box.may_wait
    with pytest.raises(TimeoutError):
        await box.within_timeout(asyncio.Event().wait())
    assert not box.may_wait


async def test_a_publication_that_only_yields_does_not_time_out():
    async def publish():
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        return 1

    assert await Outbox(None, None, timeout=0).within_timeout(publish()) == 1


async def test_refused_work_is_counted_and_harms_nothing_else():
    lost = []
    box = Outbox(lambda count, _: lost.append(count), None)

    async def refused(waits):
        if waits:
            await asyncio.sleep(0)
        raise OptionError("topic", "must be shorter")

    for waits in (False, True, True):
        box.submit(refused(waits), messages=2)
        await box.finish()
    assert lost == [2, 2, 2]
