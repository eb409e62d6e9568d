"""Subscribers enforce the permissions of a publisher that ignores its own certificate."""

import asyncio

import pytest

from covey.mesh.topics.log.batch import batch_of_one
from covey.mesh.topics.subscription import inbox_of
from covey.mesh.topics.wire import Kind
from tests.waiting import until

from .test_misbehaving_member import LIMITED, ca, enter, meet

__all__ = ["ca", "enter"]


@pytest.mark.integration
async def test_its_loss_reports_and_replies_count_only_for_permitted_topics(ca, enter):
    reader, unruly = await enter(ca.member("reader")), await enter(ca.member("unruly", LIMITED))
    await meet(reader, unruly)
    async with reader.subscribe("robot/**") as heard, reader.subscribe("x") as others, asyncio.timeout(30):
        await unruly.publish("x", b"1", keep=True)
        assert (await anext(others)).data == b"1"
        socket = unruly._runtime.topics.publisher
        (subscriber,) = socket.recipients.subscribers.values()
        await until(lambda: len(subscriber.cursors) == 2)
        number = next(number for number, asked in subscriber.patterns.items() if asked.matches(b"robot/pose"))
        for _ in range(9):
            subscriber.send_control(bytes((Kind.COMPLETE,)) + number.to_bytes(4) + b"\1" * 1000)
        # One topic is forbidden, and the other is not that of the subscription.
        for topic in ("robot/pose", "x"):
            subscriber.cursors[number].append(batch_of_one(topic, socket.log.now(), 10**15, 0, b"stop"))
        subscriber.send()
        await unruly.publish("x", b"2")
        assert (await anext(others)).data == b"2"
        # once, a keeper may miss what it stored
        assert (heard.missed <= 1, inbox_of(heard).take_all()) == (True, [])
