"""`Node.current` with keepers, last words and nodes that do not answer."""

import asyncio
from unittest.mock import create_autospec

import pytest

from covey.mesh.members.interface import Members
from covey.mesh.topics.storage.store import MessageStore
from tests.simulation import simulated
from tests.simulation.scenarios.test_state import TOPIC, House

pytestmark = pytest.mark.integration


async def current(reader, **options):
    message = await reader.run(reader.node.current(TOPIC, **options))
    return None if message is None else message.value


@simulated
async def test_a_set_point_is_replaced_and_deleted(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    first, second, reader = [await house.node(name) for name in ("first", "second", "reader")]
    await first.run(first.node.retain(TOPIC, 18))
    await second.run(second.node.retain(TOPIC, "warm"))
    assert await current(reader) == "warm"
    await second.exit()
    assert await current(reader) == "warm"
    assert await current(reader, type=int) is None
    await reader.run(reader.node.clear(TOPIC))
    assert await reader.run(reader.node.current(TOPIC, type=int | None)) is None


@simulated
async def test_last_words_count_from_the_end_of_their_author_until_a_successor_writes(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    panel, reader = await house.node("panel"), await house.node("reader")
    await panel.run(panel.node.last_words(TOPIC, "offline", always=True))
    await house.publish(panel, "online", keep=True)
    assert await current(reader) == "online"
    await asyncio.sleep(60)
    await panel.exit()
    await asyncio.sleep(1)
    assert await current(reader, max_age=30) == "offline"
    await house.publish(await house.node("panel"), "back", keep=True)
    assert await current(reader) == "back"


@simulated
async def test_a_stored_event_is_returned_as_by_get(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    panel, reader = await house.node("panel"), await house.node("reader")
    await house.publish(panel, b"open")
    await panel.exit()
    message = await reader.run(reader.node.current(TOPIC))
    assert (message.data, message.keep, message.stored) == (b"open", False, True)
    assert await house.get() == [b"open"]


@simulated
async def test_an_incomplete_answer_raises_an_error(world, tmp_path):
    house = House(world, tmp_path)
    panel, reader = await house.node("panel"), await house.node("reader")
    await house.publish(panel, "open", keep=True)
    with world.cut(reader.host, [panel.host]), pytest.raises(TimeoutError, match="'panel' has not answered"):
        await current(reader, timeout=0.5)


@simulated
async def test_repeated_reads_share_their_connections_which_end_soon_after_the_last(world, tmp_path):
    house = House(world, tmp_path)
    writer, other, reader = [await house.node(name) for name in ("writer", "other", "reader")]
    await other.run(other.node.publish("other", 0, keep=True))
    await house.publish(writer, 0, keep=True)
    await asyncio.sleep(10)
    unused = set(reader.host.connections)
    assert await current(reader) == 0
    first = set(reader.host.connections)
    assert len(first - unused) == 2
    for value in range(1, 10):
        await house.publish(writer, value, keep=True)
        await asyncio.sleep(2)
        assert await current(reader) == value
        assert [message.value for message in await reader.run(reader.node.get(TOPIC))] == [value]
        assert set(reader.host.connections) == first
    await asyncio.sleep(6)
    assert set(reader.host.connections) == unused
    assert await current(reader) == 9


@pytest.mark.parametrize("pause", [5, 60])
@simulated
async def test_a_node_that_polls_keeps_its_connections_until_it_stops_polling(world, tmp_path, pause):
    house = House(world, tmp_path)
    writer, reader = await house.node("writer"), await house.node("reader")
    await house.publish(writer, 0, keep=True)
    await asyncio.sleep(10)
    unused, seen = set(reader.host.connections), []
    for _ in range(4):
        assert await current(reader) == 0
        seen.append(set(reader.host.connections))
        await asyncio.sleep(pause)
    assert seen[1] == seen[2] == seen[3] != unused
    await asyncio.sleep(70)
    assert set(reader.host.connections) == unused


@pytest.mark.parametrize("end", ["exit", "kill"])
@simulated
async def test_a_node_that_has_only_read_is_no_subscriber_and_misses_nothing(world, tmp_path, caplog, end):
    house = House(world, tmp_path)
    writer, reader = await house.node("writer"), await house.node("reader")
    await house.publish(writer, 1, keep=True)
    assert await current(reader) == 1
    await asyncio.sleep(0.1)
    assert await writer.run(writer.node.publish(TOPIC, 2, wait=True)) == 0
    if end == "exit":
        await writer.exit()
    else:
        writer.kill()
    await asyncio.sleep(10)
    assert await current(reader) is None
    assert "lost" not in caplog.text


@pytest.mark.parametrize("other_publishers", [0, 20])
@simulated
async def test_only_a_slow_read_from_known_publishers_is_announced(
    world, tmp_path, monkeypatch, other_publishers
):
    house = House(world, tmp_path)
    for number in range(other_publishers):
        other = await house.node(f"other-{number}")
        await other.run(other.node.publish("other", number, keep=True))
    writer, reader = await house.node("writer"), await house.node("reader")
    await house.publish(writer, 1, keep=True)
    announced = []
    announce = Members.announce_subscribing

    def record(host, *, subscribes):
        announced.append(subscribes)
        announce(host, subscribes=subscribes)

    monkeypatch.setattr(Members, "announce_subscribing", record)
    for _ in range(10):
        assert await current(reader) == 1
        await asyncio.sleep(0.5)
    assert announced == [True, False]
    announced.clear()

    with world.cut(writer.host, reader.host):
        slow = asyncio.ensure_future(current(reader, timeout=None))
        await asyncio.sleep(0.3)
        assert announced == [True]
    assert await slow == 1
    assert announced == [True, False]
    announced.clear()

    async def subscribe_during_a_read():
        read = asyncio.ensure_future(reader.node.current(TOPIC))
        await asyncio.sleep(0)
        async with reader.node.subscribe(TOPIC):
            assert announced == [True]
            await read
            assert announced == [True]

    await reader.run(subscribe_during_a_read())
    assert announced == [True, False]


@simulated
async def test_a_former_subscriber_that_polls_warns_of_no_dead_publisher(world, tmp_path, caplog):
    house = House(world, tmp_path)
    writer, other, reader = [await house.node(name) for name in ("writer", "other", "reader")]
    await house.publish(writer, 1, keep=True)
    await other.run(other.node.publish("other", 0, keep=True))

    async def read_one():
        async with reader.node.subscribe("other") as subscription:
            await anext(subscription)

    await reader.run(read_one())
    other.kill()
    for _ in range(5):
        await asyncio.sleep(3)
        assert await current(reader) == 1
    assert "lost publisher" not in caplog.text


@pytest.mark.parametrize("subscribes", [False, True])
@simulated
async def test_a_former_reader_that_computes_at_once_holds_up_no_publisher(world, tmp_path, subscribes):
    house = House(world, tmp_path)
    writer, reader = await house.node("writer"), await house.node("reader")
    await house.publish(writer, 1, keep=True)
    assert await current(reader) == 1
    has_read = asyncio.Event()

    async def read_and_compute():
        if subscribes:
            async with reader.node.subscribe(TOPIC) as subscription:
                await anext(subscription)
        else:
            await reader.node.current(TOPIC)
        reader.stop()
        has_read.set()

    reading = reader.run(read_and_compute())
    await has_read.wait()
    await asyncio.sleep(0.1)
    assert await writer.run(writer.node.publish(TOPIC, 2, wait=True)) == 0
    await writer.run(writer.node.flush(timeout=10))
    reader.resume()
    await reading


@simulated
async def test_a_keeper_queries_its_file_only_for_topics_that_it_may_have(world, tmp_path, monkeypatch):
    house = House(world, tmp_path)
    await house.keeper()
    reader = await house.node("reader")
    newest = create_autospec(MessageStore.newest, side_effect=MessageStore.newest)
    monkeypatch.setattr(MessageStore, "newest", newest)
    assert await reader.run(reader.node.current("garden/level")) is None
    assert not newest.called
    assert await current(reader) is None
    assert newest.called
