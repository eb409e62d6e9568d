"""The order of queued work, and what happens when it is slow."""

from __future__ import annotations

import asyncio

from covey.errors import OptionError
from covey.mqtt.exchange import outbox
from covey.mqtt.exchange.outbox import Outbox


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


async def test_a_stuck_subscriber_is_waited_for_once():
    done, box = [], Outbox(None, None, timeout=0.01)

    async def sent_all_the_same():
        done.append("sent")

    assert box.may_wait
    box.submit(asyncio.Event().wait(), sent_all_the_same)
    await box.finish()
    assert (done, box.may_wait) == (["sent"], False)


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
