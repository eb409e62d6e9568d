"""The order of work, and what happens when it takes long."""

from __future__ import annotations

import asyncio

from covey.errors import OptionError
from covey.mqtt import outbox
from covey.mqtt.outbox import Outbox


async def test_work_is_done_in_order_and_at_once_where_nothing_waits():
    done, paused, gate = [], [], asyncio.Event()
    box = Outbox(paused.append)

    async def work(number, waits=False):
        if waits:
            await gate.wait()
            await asyncio.sleep(0)
        done.append(number)

    box.do(work(1))
    assert done == [1]
    box.do(work(2, waits=True), octets=outbox._MOST_OCTETS)
    box.do(work(3), octets=1)
    assert (done, paused) == ([1], [True])
    gate.set()
    await box.finish()
    assert (done, paused) == ([1, 2, 3], [True, False])


async def test_a_stuck_subscriber_is_waited_for_once():
    done, box = [], Outbox(lambda _: None, patience=0.01)

    async def sent_all_the_same():
        done.append("sent")

    assert box.may_wait
    box.do(asyncio.Event().wait(), sent_all_the_same)
    await box.finish()
    assert (done, box.may_wait) == (["sent"], False)


async def test_refused_work_is_counted_and_harms_nothing_else(caplog):
    box = Outbox(lambda _: None)

    async def refused(waits):
        if waits:
            await asyncio.sleep(0)
        raise OptionError("topic", "must be shorter")

    for waits in (False, True, True):
        box.do(refused(waits))
        await box.finish()
    assert box.refused == 3
    assert caplog.text.count("must be shorter") == 1
