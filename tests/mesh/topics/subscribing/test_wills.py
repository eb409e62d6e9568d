"""Last words, which never replace a newer value."""

import asyncio
import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.subscribing.manager import SubscriptionManager
from covey.mesh.topics.subscribing.wills import WillRegistry
from covey.mesh.topics.wire import MAX_TOTAL_WILL_BYTES
from tests.mesh.topics.ends import Publisher
from tests.waiting import until

FORMER, PRESENT = (Peer(UUID(int=number), "robot", "tcp://127.0.0.1:1") for number in (1, 2))


def message(sender: Peer, data: bytes, ago: float) -> TopicMessage[Any]:
    return TopicMessage("state", data, sender, time.time_ns() - int(ago * 1e9))


def test_a_value_that_another_node_published_after_the_last_sign_of_life_stays() -> None:
    for ago, expected in ((20, [b"offline"]), (40, [])):
        words = WillRegistry()
        words.add(message(FORMER, b"offline", 100))
        words.note_published([message(FORMER, b"online", 50), message(PRESENT, b"online", 30)])
        found = words.remove(FORMER.uuid, last_seen=time.time() - ago)
        assert [message.data for message in found] == expected
        assert all(abs(message.sent - time.time()) < 10 for message in found)


def test_the_last_sign_of_life_may_be_unknown() -> None:
    words = WillRegistry()
    for ago, expected in ((30, [b"offline"]), (2, [])):
        words.add(message(FORMER, b"offline", 100))
        words.note_published([message(PRESENT, b"online", ago)])
        assert [message.data for message in words.remove(FORMER.uuid)] == expected


def test_last_words_are_limited_and_removed_with_their_peer(caplog: pytest.LogCaptureFixture) -> None:
    words = WillRegistry()
    for number in range(300):
        words.add(TopicMessage(f"t/{number}", bytes(60_000), FORMER, 1))
    assert "has too many last words" in caplog.text
    kept = sum(words.covers(f"t/{number}") for number in range(300))
    assert kept == MAX_TOTAL_WILL_BYTES // 60_005
    words.forget(FORMER.uuid, "t/0")
    words.add(TopicMessage("t/300", bytes(60_000), FORMER, 1))
    assert len(words.remove(FORMER.uuid)) == kept
    assert not words.covers("t/1")


@pytest.mark.integration
@pytest.mark.parametrize("comes_first", [True, False])
async def test_keepers_restore_the_value_of_a_node_wrongly_declared_dead(
    enter: Callable[..., Any], tmp_path: Path, caplog: pytest.LogCaptureFixture, comes_first: bool
) -> None:
    caplog.set_level(logging.ERROR)
    home, robot = await enter("keeper"), await enter("robot")
    async with home.subscribe("state") as states, home.keeper("**", tmp_path / "kept"), asyncio.timeout(60):
        await robot.wait_subscribed("state")
        if comes_first:
            await robot.last_words("state", "offline")
        await robot.publish("state", "online", keep=True)
        if not comes_first:
            await robot.last_words("state", "offline")
        await robot.publish("end", "")
        assert (await anext(states)).value == "online"
        topics = home._runtime.topics._subscribing
        await until(lambda: topics.wills.covers("state"))
        peer, endpoint = topics._peers[robot.uuid]
        topics.peer_exited(robot.uuid, has_died=True)
        topics.peer_entered(peer, endpoint)
        assert [(await anext(states)).value for _ in range(2)] == ["offline", "online"]
        # The read waits until the keeper has stored the last words, and so sees that their author is back.
        assert [message.value for message in await home.get("state")] == ["online"]
        await robot.__aexit__(None, None, None)

        async def is_stored() -> bool:
            return [message.stored for message in await home.get("state")] == [True]

        await until(is_stored)
        assert [message.value for message in await home.get("state")] == ["online"]


async def test_last_words_can_be_withdrawn_while_the_kept_value_stays(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    publisher.forget("state")
    publisher.publish("state", b"online", keep=1)
    for topic in ("state", "other"):
        publisher.set_will(topic, 0, b"offline")
    reader.peer_entered(FORMER, await publisher.bind("tcp://127.0.0.1:*"))
    async with Inbox("", reader.open, reader.remove) as heard:
        forgotten: list[str] = []
        heard.forgotten = lambda topic, _publisher, _until: forgotten.append(topic)
        assert (await anext(heard)).data == b"online"
        await reader.wait_complete(heard)
        forgotten.clear()
        publisher.withdraw_will("state")
        publisher.publish("end", b"")
        await anext(heard)
        reader.peer_exited(FORMER.uuid, at_once=True, has_died=True)
        assert [(message.topic, message.data) for message in heard.take_all()] == [("other", b"offline")]
        assert not forgotten
    assert [data for _, data, _, _ in publisher.batcher.kept(TopicPattern("state"))] == [b"online"]


async def test_a_returning_subscriber_learns_that_last_words_were_withdrawn(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    publisher.set_will("state", 0, b"offline")
    endpoint = await publisher.bind("tcp://127.0.0.1:*")
    reader.peer_entered(FORMER, endpoint)
    async with Inbox("", reader.open, reader.remove) as heard:
        await reader.wait_complete(heard)
        await until(lambda: reader.wills.covers("state"))
        publisher.cut()
        publisher.withdraw_will("state")
        await until(lambda: not reader.wills.covers("state"))
