"""Subscribers enforce the permissions of a publisher that ignores its own certificate."""

from __future__ import annotations

import asyncio
import struct

import pytest

from covey.mesh.topics.subscription import inbox_of
from covey.mesh.topics.wire import HEAD, STAMP, Kind

from .test_misbehaving_member import LIMITED, ca, enter, meet

__all__ = ["ca", "enter"]


@pytest.mark.integration
async def test_its_loss_reports_and_replies_count_only_for_permitted_topics(ca, enter):
    reader, unruly = await enter(ca.member("reader")), await enter(ca.member("unruly", LIMITED))
    await meet(reader, unruly)
    async with reader.subscribe("robot/**") as heard, reader.subscribe("x") as others, asyncio.timeout(30):
        await unruly.publish("x", b"1", keep=True)
        assert (await anext(others)).data == b"1"
        (subscriber,) = unruly._runtime.topics.start_publishing().subscribers.values()
        number = next(
            number for number, asked in subscriber.patterns.items() if asked.matches(b"robot/pose")
        ).to_bytes(4)
        subscriber.send_control(struct.pack("!BQ", Kind.MISSED, 10**15) + b"robot/pose")
        for _ in range(9):
            subscriber.send_control(bytes((Kind.COMPLETE,)) + number + b"\1" * 1000)
        now = unruly._runtime.topics.start_publishing().now()
        frame = HEAD.pack(Kind.MESSAGE, 1) + b"x" + STAMP.pack(now, 0) + b"stop"
        subscriber.send_control(bytes((Kind.RECENT,)) + number + frame)
        await unruly.publish("x", b"2")
        assert (await anext(others)).data == b"2"
        assert (heard.missed <= 1, inbox_of(heard).take_all()) == (
            True,
            [],
        )  # once, a keeper may miss what it stored
