"""Kept values queued for a late subscriber, and messages published meanwhile."""

from collections.abc import AsyncIterator
from typing import Any
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.log import cursor
from covey.mesh.topics.subscribing.manager import SubscriptionManager
from tests.mesh.topics.ends import Publisher, protocol_of

KEPT = 500
"""Values of 30 kB, more than the kernel's buffers hold."""


@pytest.fixture
async def publisher() -> AsyncIterator[Publisher]:
    async with Publisher() as publisher:
        for number in range(KEPT):
            publisher.publish(f"kept/{number}", bytes(30_000), keep=1)
        yield publisher


def subscription(reader: SubscriptionManager, pattern: str) -> Inbox[Any]:
    return Inbox(pattern, reader.open, reader.remove)


async def test_live_messages_wait_behind_kept_values(
    publisher: Publisher, reader: SubscriptionManager
) -> None:
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with subscription(reader, "") as everything:
        await publisher.wait_subscribed("live", 1)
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
        assert everything.missed == publisher.dropped == 0


async def test_a_full_queue_drops_live_messages_but_none_of_the_kept_values_before_them(
    publisher: Publisher, reader: SubscriptionManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cursor, "MAX_QUEUED_BATCHES", 100)
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with subscription(reader, "") as everything:
        await publisher.wait_subscribed("live", 1)
        for number in range(150):
            publisher.publish("live", bytes([number]))
        await publisher.flush()
        found = everything.take_all()
        assert {message.topic for message in found[:KEPT]} == {f"kept/{number}" for number in range(KEPT)}
        assert 0 < found[KEPT].missed == everything.missed == publisher.dropped
        assert [message.data[0] for message in found[KEPT:]] == [*range(everything.missed, 150)]


async def test_a_subscription_that_ends_gets_no_further_kept_values(
    publisher: Publisher, reader: SubscriptionManager
) -> None:
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with subscription(reader, "live") as live:
        await reader.wait_complete(live)
        async with subscription(reader, "kept/"):
            await publisher.wait_subscribed("kept/1", 1)
        await publisher.wait_for_room("live")
        publisher.publish("live", b"end")
        assert (await anext(live)).data == b"end"
        await publisher.flush()
        assert protocol_of(reader, UUID(int=1)).received_bytes < KEPT * 30_000
