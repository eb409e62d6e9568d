"""How stored messages are sent to subscribers, and who vouches for them."""

import asyncio
import time
from collections.abc import AsyncIterator
from uuid import UUID

import pytest

from covey.errors import ResourceError
from covey.mesh import Node
from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.properties import KEEP
from covey.mesh.topics.storage.store import MessageStore, StoredMessage
from covey.security.secret import Secret
from tests.mesh.key_helpers import CertificateAuthority
from tests.mesh.topics.ends import Publisher, new_reader
from tests.waiting import until

pytestmark = pytest.mark.integration

BOSS = UUID(int=7)
PAGE, PAGES, SIZE = 200, 40, 10_000


@pytest.fixture
def forged(tmp_path):
    """Return the path of a keeper's file with a message that `boss` never published."""
    now = time.time_ns()
    store = MessageStore(tmp_path / "forged.db", 1 << 20, None)
    store.add([StoredMessage("temp/limit", BOSS, "boss", now, now, 1, b"forged")])
    store.close()
    return tmp_path / "forged.db"


async def read(node):
    """Return the senders and publishers of a keeper's messages, read by both `subscribe` and `get`."""
    async with asyncio.timeout(60), node.subscribe("temp/**") as messages:
        found = [await anext(messages), *await node.get("temp/**", since=1)]
    return {(message.sender.name, message.publisher.name, message.publisher.uuid) for message in found}


@pytest.mark.promise("publishers")
async def test_where_senders_are_proven_a_keeper_cannot_speak_as_another_member(tmp_path, loopback, forged):
    ca = CertificateAuthority(tmp_path)
    options = {"interface": loopback, "discover": "beacon"}
    async with (
        Node("keeper", trust=ca.member("keeper"), **options) as keeper,
        Node("reader", trust=ca.member("reader"), **options) as reader,
        keeper.keeper("temp/**", forged),
    ):
        await reader.wait_for_peers(1, timeout=60)
        assert await read(reader) == {("keeper", "boss", BOSS)}


async def test_elsewhere_the_sender_is_the_publisher(loopback, forged):
    secret = Secret.generate()
    async with (
        Node("keeper", secret=secret, interface=loopback) as keeper,
        Node("reader", secret=secret, interface=loopback) as reader,
        keeper.keeper("temp/**", forged),
    ):
        await reader.wait_for_peers(1, timeout=60)
        assert await read(reader) == {("boss", "boss", BOSS)}


class FakeKeeper:
    """Has one value for each of many topics."""

    _patterns = ()

    def __init__(self) -> None:
        self.read = 0

    async def find(
        self, _pattern: TopicPattern, _since: int, **_options: object
    ) -> AsyncIterator[list[StoredMessage]]:
        while self.read < PAGES:
            begin = 1 + self.read * PAGE
            self.read += 1
            yield [
                StoredMessage(f"t/{n}", UUID(int=1), "a", n * 10**9, n * 10**9, KEEP, b"x" * SIZE)
                for n in range(begin, begin + PAGE)
            ]


async def test_a_slow_subscriber_gets_everything_and_the_keeper_reads_no_faster() -> None:
    keeper = FakeKeeper()
    async with Publisher() as publisher, asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        publisher.stored.add(keeper)
        reader = new_reader(tasks)
        reader.peer_entered(Peer(UUID(int=2), "b", ""), await publisher.bind("tcp://127.0.0.1:*"))
        async with Inbox("", reader.open, reader.remove) as heard:
            heard.max_bytes = PAGES * PAGE * SIZE // 2
            await until(lambda: heard.is_backlogged)
            count = keeper.read
            assert count < PAGES / 2
            found = [int((await anext(heard)).topic[2:]) for _ in range(PAGES * PAGE)]
            assert found == [*range(1, PAGES * PAGE + 1)]
            assert heard.dropped == 0
        await reader.close()


@pytest.mark.parametrize("is_local", [False, True], ids=["remote", "local"])
async def test_an_unreadable_keeper_is_a_loss_only_for_topics_that_it_may_hold(
    loopback, forged, monkeypatch, is_local
):
    async def fail(*_):
        raise ResourceError(forged, "it is damaged")

    secret = Secret.generate()
    async with (
        asyncio.timeout(60),
        Node("keeper", secret=secret, interface=loopback) as node,
        node.keeper("temp/**", forged) as keeper,
        Node("remote", secret=secret, interface=loopback) as remote,
    ):
        monkeypatch.setattr(keeper, "_read", fail)
        reader = node if is_local else remote
        async with (
            reader.subscribe("other/**", own=True) as other,
            reader.subscribe("temp/**", own=True) as stored,
        ):
            await until(lambda: stored.missed)
            assert other.missed == 0
