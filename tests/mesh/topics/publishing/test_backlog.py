"""Kept values queued for a late subscriber, and messages published meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from uuid import UUID

import pytest

import covey.mesh.topics.publishing.backlog as backlog
from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.publishing.publisher import TopicPublisher
from covey.mesh.topics.subscribing.reader import TopicReader
from covey.messaging import Sub

KEPT = 500
"""Values of 30 kB, more than the kernel's buffers hold."""


@pytest.fixture
async def publisher() -> AsyncIterator[TopicPublisher]:
    async with TopicPublisher(linger=0, sndhwm=10) as publisher:
        for number in range(KEPT):
            publisher.publish(f"kept/{number}", bytes(30_000), keep=1)
        yield publisher


def subscription(reader: TopicReader, pattern: str) -> Inbox[Any]:
    return Inbox(pattern, reader.open, reader.remove)


async def test_live_messages_wait_behind_kept_values(publisher: TopicPublisher, reader: TopicReader) -> None:
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with subscription(reader, "") as everything:
        await publisher.wait_for_subscribers("live", 1)
        (pipe,) = publisher.table.subscribers
        assert pipe.full
        for number in range(1000):
            assert publisher.publish("live", b"%d" % number) == 1
        publisher.publish("kept/0", b"newer", keep=1)
        await publisher.wait_for_room("live")
        assert publisher.publish("live", b"end") == 1
        found = [await anext(everything) for _ in range(KEPT + 1002)]
        assert {message.topic for message in found[:KEPT]} == {f"kept/{number}" for number in range(KEPT)}
        assert {message.kept for message in found[:KEPT]} == {True}
        expected = [*(b"%d" % number for number in range(1000)), b"newer", b"end"]
        assert [message.data for message in found[KEPT:]] == expected
        assert everything.missed == publisher.statistics().dropped == 0


@pytest.mark.parametrize("is_drained", [True, False])
async def test_messages_lost_behind_kept_values_are_reported_by_the_very_next_one(
    publisher: TopicPublisher, reader: TopicReader, monkeypatch: pytest.MonkeyPatch, is_drained: bool
) -> None:
    monkeypatch.setattr(backlog, "_MAX_MESSAGES", 100)
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with subscription(reader, "") as everything:
        await publisher.wait_for_subscribers("live", 1)
        assert sum(publisher.publish("live", b"") for _ in range(150)) == 100
        if is_drained:
            await publisher.wait_for_room("live")
        else:
            monkeypatch.setattr(backlog, "_MAX_MESSAGES", 101)  # It has room again, but is not empty.
        assert publisher.publish("live", b"end") == 1
        while (last := await anext(everything)).data != b"end":
            assert not last.missed
        assert last.missed == everything.missed == 50


async def test_a_subscription_that_ends_gets_no_further_kept_values(
    publisher: TopicPublisher, reader: TopicReader
) -> None:
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with subscription(reader, "live") as live:
        await reader.wait_complete(live)
        async with subscription(reader, "kept/"):
            await publisher.wait_for_subscribers("kept/1", 1)
        await publisher.wait_for_room("live")
        publisher.publish("live", b"end")
        assert (await anext(live)).data == b"end"
        (subscriber,) = publisher.table.subscribers.values()
        assert subscriber.backlog.written < KEPT


async def test_plain_subscribers_get_the_same_order(publisher: TopicPublisher) -> None:
    async with Sub() as sub, asyncio.timeout(60):
        await sub.connect(await publisher.bind("tcp://127.0.0.1:*"))
        sub.subscribe(b"")
        await publisher.wait_for_subscribers("live", 1)
        for number in range(1000):
            assert publisher.publish("live", b"%d" % number) == 1
        found = [await sub.recv_multipart() for _ in range(KEPT + 1000)]
        assert [topic for topic, _ in found[:KEPT]] == [b"kept/%d" % number for number in range(KEPT)]
        assert found[KEPT:] == [[b"live", b"%d" % number] for number in range(1000)]
        assert publisher.statistics().dropped == 0
