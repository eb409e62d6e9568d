"""Keepers: what they store, and whom they serve."""

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from covey.errors import OptionError, ResourceError, StateError
from covey.mesh.topics.storage.keeper import Keeper
from covey.mesh.topics.storage.store import MessageStore, StoredMessage
from covey.mesh.topics.subscribing.connection import Connection
from covey.mesh.topics.subscription import inbox_of
from tests.lan.forking import python_process
from tests.lan.host import environment
from tests.waiting import until

pytestmark = pytest.mark.integration

Factory = Callable[..., Awaitable[Any]]


async def test_stored_values_outlive_their_publisher(enter: Factory, tmp_path: Path) -> None:
    reader, publisher, first, second = [await enter(name) for name in ("reader", "sensor", "one", "two")]
    started = time.time()
    await publisher.publish("temp/a", 20.5, keep=True)
    async with (
        first.keeper("temp/**", tmp_path / "1.db") as one,
        second.keeper(["temp/*"], tmp_path / "2.db") as two,
        asyncio.timeout(60),
    ):
        await publisher.wait_subscribed("temp/a", 2)
        published = time.time()
        await publisher.publish("temp/b", {"x": 1})
        await until(lambda: min(one.stored, two.stored) == 2)
        (kept,) = await reader.get("temp/*")
        assert (kept.value, kept.stored) == (20.5, False)
        await publisher.__aexit__(None, None, None)
        await until(lambda: max(len(node.peers()) for node in (reader, first, second)) == 2)
        found = await reader.get("temp/*")
        assert [(message.topic, message.value, message.stored, message.sender.name) for message in found] == [
            ("temp/a", 20.5, True, "sensor"),
            ("temp/b", {"x": 1}, True, "sensor"),
        ]
        assert abs(found[1].sent - published) < 1
        history = await reader.get("temp/*", since=started - 5)
        assert [message.topic for message in history] == ["temp/a", "temp/b"]
        assert await reader.get("temp/*", since=time.time() + 5) == []


async def test_a_keeper_stores_the_values_of_its_own_node_and_serves_it(
    enter: Factory, tmp_path: Path
) -> None:
    both, sensor = await enter("both"), await enter("sensor")
    await both.publish("own", 1, keep=True)
    async with both.keeper("", tmp_path / "a.db") as keeper, asyncio.timeout(20):
        await both.publish("own", 2, keep=True)
        await both.publish("forgotten", 3, keep=True)
        await sensor.publish("other", 4)
        await until(lambda: keeper.stored == 4)
        await both.forget("forgotten")
        await sensor.__aexit__(None, None, None)
        await until(lambda: not both.peers())
        assert [(message.value, message.stored) for message in await both.get()] == [(4, True), (2, False)]
        async with both.subscribe("o*", own=True) as heard:
            assert [(await anext(heard)).value for _ in range(2)] == [2, 4]
    await both.__aexit__(None, None, None)
    new = await enter("new")
    async with new.keeper("", tmp_path / "a.db"):
        assert [(message.value, message.sender.name) for message in await new.get()] == [
            (4, "sensor"),
            (2, "both"),
        ]


async def test_subscribers_that_were_there_before_a_keeper_get_what_is_new_to_them(
    enter: Factory, tmp_path: Path
) -> None:
    early, sensor, storing = [await enter(name) for name in ("early", "sensor", "storing")]
    await sensor.publish("kept", 1, keep=True)
    async with early.subscribe("") as heard, asyncio.timeout(60):
        async with storing.keeper("", tmp_path / "a.db") as keeper:
            await sensor.wait_subscribed("new", 2)
            await sensor.publish("new", 2)
            await until(lambda: keeper.stored == 2)
            await sensor.__aexit__(None, None, None)
            await until(lambda: len(early.peers()) == len(storing.peers()) == 1)
        assert [message.stored for message in inbox_of(heard).take_all()] == [False, False]
        late = await enter("late")
        async with late.subscribe("") as news:
            await storing.wait_subscribed("new", 2)
            async with storing.keeper("", tmp_path / "a.db"):
                assert (await anext(news)).value == 1
                await storing.publish("end", b"")
                assert [(await anext(one)).topic for one in (heard, news)] == ["end", "end"]


_KEEPER = """
import asyncio, covey, sys

async def main():
    async with covey.Node("keeper", mesh="lab", interface="lo", trust="open") as node:
        async with node.keeper("", sys.argv[1]) as keeper:
            while True:
                print(keeper.stored, flush=True)
                await asyncio.sleep(0.01)

asyncio.run(main())
"""


def read_all(path: Path) -> list[StoredMessage]:
    store = MessageStore(path, 1 << 20, None)
    try:
        return store.history(0, None)
    finally:
        store.close()


async def test_confirmed_messages_survive_a_keeper_crash(enter: Factory, tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    publisher = await enter("sensor", secret=None)
    command = (sys.executable, "-c", _KEEPER, str(path))
    async with (
        python_process(command, environment(), stdout=asyncio.subprocess.PIPE) as keeper,
        asyncio.timeout(60),
    ):
        await publisher.wait_subscribed("t")
        confirmed, sent = 0, 0
        while confirmed < 500:
            for _ in range(20):
                await publisher.publish("t", sent)
                sent += 1
            confirmed = int(await keeper.stdout.readline())
        os.kill(keeper.pid, signal.SIGKILL)
        while line := await keeper.stdout.readline():
            confirmed = int(line)
        await keeper.wait()
    stored = await asyncio.to_thread(read_all, path)
    assert len(stored) >= confirmed
    assert [message.published for message in stored] == sorted({message.published for message in stored})


_SENSOR = """
import asyncio, covey

async def main():
    async with covey.Node("sensor", mesh="lab", interface="lo", trust="open") as node:
        await node.last_words("state", "offline")
        await node.publish("state", "online", keep=True)
        await node.publish("temp", 20, keep=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.parametrize("shows_at_once", [True, False])
async def test_keepers_stand_in_for_a_killed_publisher_and_store_its_last_words(
    enter: Factory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, shows_at_once: bool
) -> None:
    if not shows_at_once:  # as if its machine had lost power
        monkeypatch.setattr(Connection, "is_broken", False)
    nodes = [await enter(name, secret=None) for name in ("one", "two")]
    async with (
        nodes[0].keeper("**", tmp_path / "1.db") as one,
        nodes[1].keeper("**", tmp_path / "2.db") as two,
        asyncio.timeout(20),
    ):
        async with python_process([sys.executable, "-c", _SENSOR], environment()) as sensor:
            await until(lambda: min(one.stored, two.stored) == 2)
            sensor.kill()
            await sensor.wait()
        late = await enter("late", secret=None)
        async with late.subscribe("**") as heard:
            found = []
            while "offline" not in found or 20 not in found:
                message = await anext(heard)
                assert message.stored
                found.append(message.value)
            assert [value for value in found if value != 20] in (["online", "offline"], ["offline"])
            assert found.count(20) == 1
            await until(lambda: min(one.stored, two.stored) == 3)
            assert [message.value for message in await late.get("**")] == ["offline", 20]
            assert inbox_of(heard).take_all() == []


async def test_a_new_node_looks_for_peers_before_it_returns_kept_values(enter: Factory) -> None:
    sensor = await enter("sensor")
    await sensor.publish("t", 1, keep=True)
    late = await enter("late")
    await late.publish("t", 2, keep=True)
    assert [(message.value, message.sender.name) for message in await late.get("t")] == [
        (1, "sensor"),
        (2, "late"),
    ]


# -- forgetting, and errors


async def test_a_value_forgotten_right_after_publishing_is_not_stored(enter: Factory, tmp_path: Path) -> None:
    robot, keeping, other = await enter("robot"), await enter("keeper"), await enter("other")
    async with keeping.keeper("", tmp_path / "a.db") as keeper, asyncio.timeout(60):
        await robot.wait_subscribed("t")
        await other.publish("state/1", "mine", keep=True)
        await until(lambda: keeper.stored == 1)
        for number in range(5):
            await robot.publish(f"state/{number}", "secret", keep=True)
            await robot.forget(f"state/{number}")
        await robot.publish("state/2", "open", keep=True)
        await robot.publish("end", 0)
        await until(lambda: keeper.topics == 3)
        for node in (robot, other):
            await node.__aexit__(None, None, None)
        await until(lambda: not keeping.peers())
        late = await enter("late")
        assert [message.value for message in await late.get("state/", since=1)] == ["mine", "open"]


@pytest.mark.parametrize("limit", ["max_size", "max_age"])
@pytest.mark.parametrize("value", [0, -1, float("nan")])
async def test_limits_must_be_positive(enter, tmp_path, limit, value):
    node = await enter("keeper")
    with pytest.raises(OptionError, match=limit):
        node.keeper("", tmp_path / "a.db", **{limit: value})


async def test_a_death_is_looked_up_only_for_the_subscriptions_that_it_concerns(enter, tmp_path, monkeypatch):
    keeping, gateway, display = [await enter(name) for name in ("keeper", "gateway", "display")]
    async with (
        keeping.keeper("", tmp_path / "a.db") as keeper,
        AsyncExitStack() as stack,
        asyncio.timeout(60),
    ):
        for topic in ("tag/1", "tag/2", "other"):
            await stack.enter_async_context(display.subscribe(topic, exact=True))
        await keeping.wait_subscribed("other")
        for number in range(10):
            await gateway.publish(f"tag/{number}", number, keep=True)
        await until(lambda: keeper.stored == 10)
        queries, find = [], keeper.find

        def record(*query, topics=None):
            queries.append(topics)
            return find(*query, topics=topics)

        monkeypatch.setattr(keeper, "find", record)
        await keeper._stand_in(gateway.uuid)
        await until(lambda: len([*filter(None, queries)]) >= 2)
        assert [query for query in queries if query] == [["tag/1"], ["tag/2"]]


class Disk:
    """Makes keepers fail to store messages."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.error: Exception | None = None
        self.attempts = 0
        add = MessageStore.add

        def add_if_possible(store: MessageStore, messages: list[StoredMessage]) -> int:
            self.attempts += 1
            if self.error is not None:
                raise self.error
            return add(store, messages)

        monkeypatch.setattr(MessageStore, "add", add_if_possible)
        monkeypatch.setattr("covey.mesh.topics.storage.keeper.Keeper", partial(Keeper, retry_after=0.01))


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    return Disk(monkeypatch)


@pytest.mark.parametrize("error", [ResourceError("a.db", "database or disk is full"), MemoryError()])
async def test_messages_wait_until_they_can_be_stored(
    enter: Factory, tmp_path: Path, disk: Disk, caplog: pytest.LogCaptureFixture, error: Exception
) -> None:
    node = await enter("one")
    async with node.keeper("", tmp_path / "a.db") as keeper, asyncio.timeout(60):
        disk.error = error
        for number in range(3):
            await node.publish("t", number)
            await until(lambda count=disk.attempts: disk.attempts > count)
        await node.publish("secret", 4)
        await node.forget("secret")
        assert keeper.stored == 0
        disk.error = None
        await until(lambda: keeper.stored == 3)
    assert [record.levelname for record in caplog.records if "stored" in record.message] == [
        "WARNING",
        "WARNING",
    ]
    async with node.keeper("", tmp_path / "a.db"):
        assert [message.value for message in await node.get(since=1)] == [0, 1, 2]


async def test_a_keeper_that_could_not_store_messages_says_how_many(
    enter: Factory, tmp_path: Path, disk: Disk
) -> None:
    node = await enter("one")
    keeper = node.keeper("", tmp_path / "a.db")

    async def keep() -> None:
        async with keeper, asyncio.timeout(60):
            disk.error = ResourceError("a.db", "the disk is full")
            await node.publish("t", 0)
            await until(lambda: disk.attempts > 2)
            for number in range(4):
                await node.publish("t", number)

    with pytest.raises(ResourceError, match=r"a\.db: 5 messages could not be stored: the disk is full"):
        await keep()
    assert keeper.missed == 5


async def test_a_keeper_reports_its_loss_if_it_is_cancelled_while_the_file_closes(
    enter, tmp_path, disk, monkeypatch
):
    node, loop, close = await enter("one"), asyncio.get_running_loop(), MessageStore.close

    def cancel_and_close(store):
        loop.call_soon_threadsafe(task.cancel)
        close(store)

    async def keep():
        async with node.keeper("", tmp_path / "a.db"):
            disk.error = ResourceError("a.db", "the disk is full")
            await node.publish("t", 0)

    monkeypatch.setattr(MessageStore, "close", cancel_and_close)
    task = asyncio.create_task(keep())
    with pytest.raises(ResourceError, match="1 message could not be stored"):
        await task


async def test_a_keeper_that_is_cancelled_while_it_opens_can_try_again(enter, tmp_path):
    node = await enter("one")
    keeper = node.keeper("a", tmp_path / "a.db")
    opening = asyncio.create_task(keeper.__aenter__())
    await asyncio.sleep(0)
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening
    async with keeper:
        await node.publish("a", 0)
        assert await keeper._thread.run(threading.get_ident) != threading.get_ident()
    assert keeper.stored == 1


@pytest.mark.parametrize("cancellations", [1, 2, 3, 4])
async def test_a_file_that_opens_after_its_keeper_was_cancelled_is_closed(
    enter, tmp_path, monkeypatch, cancellations
):
    keeper = (await enter("one")).keeper("a", tmp_path / "a.db")
    has_begun, may_open, closed = threading.Event(), threading.Event(), []
    open_store, close = keeper._open_store, MessageStore.close

    def open_slowly():
        has_begun.set()
        may_open.wait()
        return open_store()

    monkeypatch.setattr(keeper, "_open_store", open_slowly)
    monkeypatch.setattr(MessageStore, "close", lambda store: closed.append(close(store)))
    opening = asyncio.create_task(keeper.__aenter__())
    await until(has_begun.is_set)
    for _ in range(cancellations):
        opening.cancel()
        await asyncio.wait([opening], timeout=0.01)
    may_open.set()
    with pytest.raises(asyncio.CancelledError):
        await opening
    await until(lambda: closed)


async def test_a_keeper_that_cannot_subscribe_releases_its_file_and_subscriptions(
    enter, tmp_path, monkeypatch
):
    monkeypatch.setattr("covey.mesh.topics.subscribing.registry.MAX_SUBSCRIPTIONS", 2)
    node = await enter("one")
    refused = node.keeper(["a", "b", "c"], tmp_path / "a.db")
    with pytest.raises(OptionError, match="at most 2 subscriptions"):
        await refused.__aenter__()
    with pytest.raises(StateError, match="has ended"):
        await refused.__aenter__()
    async with node.keeper(["a", "b"], tmp_path / "a.db") as keeper:
        await node.publish("a", 0)
    assert keeper.stored == 1


async def test_another_error_is_not_hidden_by_messages_that_could_not_be_stored(
    enter: Factory, tmp_path: Path, disk: Disk, caplog: pytest.LogCaptureFixture
) -> None:
    node = await enter("one")

    async def keep() -> None:
        async with node.keeper("", tmp_path / "a.db"):
            disk.error = ResourceError("a.db", "the disk is full")
            await node.publish("t", 0)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await keep()
    assert "1 message could not be stored" in caplog.text


@pytest.mark.unexpected_errors
async def test_an_unexpected_error_costs_only_the_messages_that_caused_it(
    enter: Factory, tmp_path: Path, disk: Disk
) -> None:
    node = await enter("one")

    async def keep() -> None:
        async with node.keeper("", tmp_path / "a.db") as keeper, asyncio.timeout(60):
            disk.error = ZeroDivisionError()
            await node.publish("t", 0)
            await until(lambda: disk.attempts > 0)
            disk.error = None
            await node.publish("t", 1)
            await until(lambda: keeper.stored == 1)
            assert keeper.missed == 1

    with pytest.raises(ResourceError, match="1 message could not be stored"):
        await keep()


async def test_a_message_that_matches_several_patterns_is_stored_once(enter: Factory, tmp_path: Path) -> None:
    node = await enter("one")
    async with node.keeper(["t/**", "t/1", ""], tmp_path / "a.db") as keeper, asyncio.timeout(60):
        for topic in ("t/1", "t/2", "u", "t/1"):
            await node.publish(topic, 0)
        await until(lambda: keeper.stored == 4)
    async with node.keeper([], tmp_path / "a.db") as keeper:  # only serves
        assert keeper.topics == 3
        assert [message.topic for message in await node.get(since=1)] == ["t/1", "t/2", "u", "t/1"]


async def test_a_message_that_arrives_while_a_keeper_closes_is_stored(enter, tmp_path):
    node = await enter("keeper", settle=0)
    async with node.keeper("t", tmp_path / "kept") as keeper:
        (reading,) = keeper._tasks - {keeper._cleaning}
        reading.add_done_callback(lambda _: node._runtime.topics.start_publishing().publish("t", b"late"))
    assert (keeper.stored, keeper.missed) == (1, 0)


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize(("pages_read", "topics"), [(0, 0), (0, 1), (1, 1)])
async def test_a_keeper_that_ends_while_it_is_asked_marks_no_gap_in_live_messages(
    enter, tmp_path, monkeypatch, is_local, pages_read, topics
):
    keeping = await enter("keeping")
    reader = keeping if is_local else await enter("reader")
    asked, ended, answered = asyncio.Event(), asyncio.Event(), asyncio.Event()
    find = Keeper.find

    async def find_slowly(*arguments, **options):
        pages = find(*arguments, **options)
        for _ in range(pages_read):
            await anext(pages)
        asked.set()
        await ended.wait()
        answered.set()
        async for page in pages:
            yield page

    monkeypatch.setattr(Keeper, "find", find_slowly)
    monkeypatch.setattr(MessageStore, "newest", lambda *_: iter([["first"], ["second"]]))
    monkeypatch.setattr(MessageStore, "has_only", lambda *_: False)
    monkeypatch.setattr(Keeper, "topics", topics)
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        async with keeping.keeper([], tmp_path / "a.db"):
            subscription = await stack.enter_async_context(reader.subscribe("t", own=True))
            await asked.wait()
        ended.set()
        await answered.wait()
        await keeping.publish("t", "live")
        message = await anext(subscription)
        assert (message.value, message.missed, subscription.missed) == ("live", 0, topics)
