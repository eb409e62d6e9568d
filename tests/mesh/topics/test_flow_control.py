"""Backpressure, conflation, flushing and leaving, between a real publisher and a real reader."""

import asyncio
import sys
from random import Random
from uuid import UUID

import pytest

import covey.mesh.topics.subscribing.backpressure as backpressure
from covey.mesh.peer import Peer
from covey.mesh.topics import message_queue
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.latest import LatestSubscription
from covey.mesh.topics.log import cursor
from covey.mesh.topics.message import message_of
from covey.mesh.topics.properties import WAITED
from covey.mesh.topics.publishing import closing, publication, recipient
from covey.util.timeouts import Timeout
from tests.marks import further_seeds_repeat, linux_only
from tests.mesh.topics.ends import Publisher, protocol_of
from tests.waiting import until

PEER = Peer(UUID(int=1), "a", "")


@pytest.fixture
def short_queues(monkeypatch):
    monkeypatch.setattr(message_queue, "_HIGH_WATER_MARK", 10)
    monkeypatch.setattr(message_queue, "MESSAGES_LIMIT", 40)


@pytest.fixture
async def subscribe(reader, publisher):
    reader.peer_entered(PEER, await publisher.bind("tcp://127.0.0.1:*"))

    async def open_one(pattern, kind=Inbox):
        heard = aiter(kind(pattern, reader.open, reader.remove))
        await reader.wait_complete(heard)
        await publisher.flush()
        return heard

    return open_one


def link_of(reader):
    """Return the reader's connection. Pausing it has the effect of a stopped process or a saturated network."""
    return protocol_of(reader, PEER.uuid).link


def numbers(messages):
    return [int.from_bytes(message.data[:4]) for message in messages]


def publish_numbers(publisher, topic, count, size=4, flags=0, **options):
    for number in range(count):
        publisher.batcher.publish(topic, number.to_bytes(4).ljust(size), flags, **options)
    publisher.log.flush()


def overfill(publisher, monkeypatch):
    """Publish until the subscriber's cursor drops messages, and return their number."""
    monkeypatch.setattr(cursor, "MAX_QUEUED_BATCHES", 100)
    while not publisher.dropped:
        publisher.publish("t", bytes(20_000))
    return publisher.batcher.published


async def is_blocked(awaitable):
    """Start a task, and return it if it is still waiting after many iterations of the event loop."""
    task = asyncio.ensure_future(awaitable)
    for _ in range(50):
        await asyncio.sleep(0)
    assert not task.done()
    return task


@pytest.mark.usefixtures("short_queues")
@pytest.mark.parametrize("flags", [0, WAITED], ids=["plain", "wait"])
async def test_an_unread_subscription_does_not_stall_other_topics(subscribe, publisher, flags):
    log, alarms = await subscribe("log"), await subscribe("alarm")
    publisher.publish("log", bytes(4), WAITED)
    publish_numbers(publisher, "log", 1000, flags=flags)
    await publisher.flush()
    await publisher.wait_for_room("alarm")
    publisher.publish("alarm", b"fire", WAITED)
    assert (await anext(alarms)).data == b"fire"
    assert numbers(log.take_all()) == [0, *range(0 if flags else 960, 1000)]
    assert log.dropped == (0 if flags else 960)


async def test_a_message_with_wait_is_not_dropped_with_the_messages_around_it(
    subscribe, publisher, monkeypatch
):
    heard = await subscribe("t")
    overfill(publisher, monkeypatch)
    publisher.publish("t", b"urgent", WAITED)
    publish_numbers(publisher, "t", 300, 20_000)
    await publisher.flush()
    found = heard.take_all()
    assert b"urgent" in [message.data for message in found]
    assert sum(1 + message.missed for message in found) == publisher.batcher.published
    assert heard.missed == publisher.dropped


async def test_a_subscriber_learns_of_dropped_messages_after_a_reconnect(subscribe, publisher, monkeypatch):
    heard = await subscribe("t")
    published = overfill(publisher, monkeypatch)
    publisher.cut()
    await publisher.flush()
    assert len(heard.take_all()) + heard.missed == published


@pytest.mark.usefixtures("short_queues")
async def test_a_publisher_waits_until_the_slow_subscription_is_read_or_closed(
    subscribe, publisher, monkeypatch
):
    monkeypatch.setattr(backpressure, "_IDLE_TIMEOUT", 600)
    heard = await subscribe("t")
    for relieve in (heard.next_many, heard.aclose):
        publish_numbers(publisher, "t", 20, flags=WAITED)
        await publisher.flush()
        waiting = await is_blocked(publisher.wait_for_room("t"))
        await relieve()
        await waiting


@pytest.mark.parametrize("size", [1000, 100_000, 900_000])
async def test_an_idle_subscription_takes_more_than_its_size_before_the_publisher_waits(
    subscribe, publisher, monkeypatch, size
):
    monkeypatch.setattr(backpressure, "_IDLE_TIMEOUT", 0.01)
    heard, count = await subscribe("t"), 0
    heard.max_bytes = 1_000_000
    while heard.has_spare_room:
        await publisher.wait_for_room("t")
        publisher.publish("t", count.to_bytes(4).ljust(size), WAITED)
        await publisher.flush()
        count += 1
    await publisher.flush()
    waiting = await is_blocked(publisher.wait_for_room("t"))
    assert count * size > 1.25 * heard.max_bytes
    assert numbers(heard.take_all()) == [*range(count)]
    await waiting


@pytest.mark.parametrize(
    ("publishers", "mebibytes_each"), [(1, 256 + 10), (20, 16 + 6)], ids=["blocked", "many"]
)
async def test_an_idle_subscription_leaves_room_for_the_messages_in_flight(
    subscribe, publishers, mebibytes_each
):
    heard, message = await subscribe("t"), message_of("t", bytes(1 << 20), PEER, 1, 0, 0)
    heard.drain_callbacks += [bool] * publishers
    while heard.has_spare_room:
        heard.put_many([message], waits=True)
    for _ in range(publishers * mebibytes_each):
        heard.put_many([message], waits=True)
    assert not heard.is_full


@pytest.mark.usefixtures("short_queues")
async def test_the_connection_pauses_at_the_hard_limit_instead_of_dropping(subscribe, publisher, monkeypatch):
    monkeypatch.setattr(message_queue, "_MAX_RELIABLE_BYTES", 2000)
    heard, found = await subscribe("t"), []
    publish_numbers(publisher, "t", 500, flags=WAITED)
    await until(lambda: heard.is_full)
    publish_numbers(publisher, "t", 500, flags=WAITED)
    flushing = await is_blocked(publisher.flush())
    while len(found) < 1000:
        found += await heard.next_many()
    await flushing
    assert numbers(found) == [*range(500)] * 2


@pytest.mark.parametrize("size", [4, 100_000])
async def test_flush_returns_when_the_subscription_has_everything(subscribe, reader, publisher, size):
    heard = await subscribe("t")
    link_of(reader).pause_reading()
    publish_numbers(publisher, "t", 100, size)
    flushing = await is_blocked(publisher.flush())
    link_of(reader).resume_reading()
    await flushing
    assert numbers(heard.take_all()) == [*range(100)]


async def test_flush_does_not_wait_for_a_stalled_subscriber_of_other_topics(subscribe, reader, publisher):
    await subscribe("other")
    link_of(reader).pause_reading()
    publisher.publish("t", b"")
    await publisher.flush()
    publisher.publish("other", b"")
    (await is_blocked(publisher.flush())).cancel()


@pytest.mark.parametrize(
    ("flags", "warning"), [(WAITED, "has not confirmed 1 messages"), (0, "may lack the last messages")]
)
async def test_a_subscriber_that_is_lost_before_it_confirms_is_logged(
    subscribe, reader, publisher, caplog, flags, warning
):
    await subscribe("t")
    link_of(reader).pause_reading()
    publisher.publish("t", b"", flags)
    waiting = await is_blocked(publisher.flush())
    publisher.lose(reader)
    await waiting
    assert warning in caplog.text


async def test_large_messages_with_wait_queue_up_only_a_few_megabytes(subscribe, reader, publisher):
    await subscribe("t")
    link_of(reader).pause_reading()
    data, count = bytes(4 << 20), 0
    while not publisher._congested("t"):
        publisher.publish("t", data, WAITED)
        count += 1
    assert 4 <= count < 16


async def test_a_frozen_reader_gets_the_whole_queue(subscribe, reader, publisher, monkeypatch):
    monkeypatch.setattr(recipient, "FROZEN_AFTER", 0.02)
    heard = await subscribe("t")
    link_of(reader).pause_reading()
    for number in range(40):
        await publisher.wait_for_room("t")
        publisher.publish("t", number.to_bytes(4).ljust(2 << 20), WAITED)
    link_of(reader).resume_reading()
    await publisher.flush()
    assert numbers(heard.take_all()) == [*range(40)]


async def test_draining_gives_up_on_a_subscriber_that_makes_no_progress(
    subscribe, reader, publisher, monkeypatch
):
    monkeypatch.setattr(publication, "STALL_TIMEOUT", Timeout(0.02, 0))
    await subscribe("t")
    link_of(reader).pause_reading()
    publish_numbers(publisher, "t", 200, 100_000, WAITED)
    await publisher.drain()
    assert publisher.lost_receivers == 1


@pytest.mark.parametrize("is_frozen", [False, True])
async def test_draining_counts_a_subscriber_that_does_not_confirm_what_its_kernel_has(
    subscribe, reader, publisher, monkeypatch, is_frozen
):
    await subscribe("t")
    if is_frozen:
        monkeypatch.setattr(publication, "STALL_TIMEOUT", Timeout(0.02, 0))
        link_of(reader).pause_reading()
    publish_numbers(publisher, "t", 3, 100, WAITED)
    await publisher.drain()
    assert publisher.lost_receivers == is_frozen
    publisher.lose(reader)
    assert publisher.lost_receivers == is_frozen, "a death after the drain changes nothing"


async def test_a_subscriber_that_fails_to_reconnect_and_then_dies_is_lost_once(
    subscribe, reader, publisher, monkeypatch
):
    monkeypatch.setattr(publication, "STALL_TIMEOUT", Timeout(0.02, 0))
    await subscribe("t")
    publish_numbers(publisher, "t", 3, 100, WAITED)
    await reader.close()
    await until(lambda: not publisher.subscribers)
    await publisher.drain()
    publisher.lose(reader)
    assert publisher.lost_receivers == 1


@pytest.mark.parametrize("size", [1000, 100_000])
async def test_messages_that_a_closing_publisher_cannot_send_are_counted_on_both_sides(
    subscribe, reader, publisher, monkeypatch, size
):
    monkeypatch.setattr(closing, "_FINAL_STALL_TIMEOUT", 60)
    heard, count, link = await subscribe("t"), 30_000_000 // size, link_of(reader)
    # A goodbye does this. Once the publisher has closed the connection, an answer to a poll would reset it.
    protocol_of(reader, PEER.uuid).is_muted = True
    link.pause_reading()
    publish_numbers(publisher, "t", count, size)
    leaving = asyncio.create_task(publisher.socket.close(10))
    await until(lambda: publisher.dropped)
    link.resume_reading()
    await leaving
    await until(lambda: reader.received() + heard.missed == count)
    assert 0 < heard.missed == publisher.dropped


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can reserve part of a send buffer")
@pytest.mark.parametrize("is_declared_dead", [False, True], ids=["present", "dead"])
@pytest.mark.parametrize("endpoint", ["tcp://127.0.0.1:*", "ipc://*"])
@pytest.mark.parametrize("size", [1000, 100_000])
async def test_a_frozen_reader_finds_the_loss_report_with_the_usual_socket_buffers(
    subscribe, reader, publisher, monkeypatch, size, is_declared_dead, endpoint
):
    monkeypatch.setattr("covey.transports.stream_sender._MAX_SEND_BUFFER", 208 << 10)
    monkeypatch.setattr("covey.transports.ipc._SEND_BUFFER", 208 << 10)
    # On a busy machine, the kernel may acknowledge so late that the reader seems to be cut off as well.
    monkeypatch.setattr("covey.transports.stream_sender.is_retransmitting", lambda _: False)
    monkeypatch.setattr("covey.transports.stream_sender.is_unacknowledged", lambda _: False)
    reader.peer_entered(PEER, await publisher.bind(endpoint))
    heard, count, link = await subscribe("t"), 20_000_000 // size, link_of(reader)
    link.pause_reading()
    publish_numbers(publisher, "t", count, size)
    await publisher.drain()
    if is_declared_dead:
        publisher.lose(reader)
    await publisher.socket.close(10)
    link.resume_reading()
    await until(lambda: reader.received() + heard.missed == count)
    assert 0 < heard.missed == publisher.dropped


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports that a connection is silent")
async def test_a_reader_that_is_both_slow_and_cut_off_loses_no_message_twice(
    subscribe, reader, publisher, monkeypatch
):
    monkeypatch.setattr("covey.transports.stream_sender.is_retransmitting", lambda _: True)
    monkeypatch.setattr("covey.mesh.topics.publishing.recipient.delivered_by", lambda _: 0)
    reader.peer_entered(PEER, await publisher.bind("tcp://127.0.0.1:*"))
    await subscribe("t")
    link_of(reader).pause_reading()
    publish_numbers(publisher, "t", 200, 100_000)
    await publisher.socket.close(10)
    assert publisher.dropped == 200


async def test_large_messages_between_small_ones_can_still_be_replaced_by_the_loss_report(
    subscribe, reader, publisher
):
    await subscribe("t")
    link_of(reader).pause_reading()
    for _ in range(40):
        publisher.batcher.publish("t", b"small")
        publisher.batcher.publish("t", bytes(1 << 20))
    await publisher.socket.close(10)
    assert publisher.dropped > 40


@pytest.mark.parametrize("takes_turns", [False, True])
async def test_a_message_that_a_leaving_publisher_cut_short_counts_as_missed(
    subscribe, reader, publisher, takes_turns
):
    heard, link = await subscribe("t"), link_of(reader)
    others = [await subscribe("other")] if takes_turns else []
    publisher.publish("t", b"")
    await publisher.flush()
    link.pause_reading()
    publisher.publish("t", bytes(30 << 20))
    await publisher.socket.close(10)
    reader.peer_exited(PEER.uuid)
    link.resume_reading()
    await until(lambda: heard.missed)
    assert (heard.missed, publisher.dropped) == (1, 1)
    assert not any(other.missed for other in others)


@pytest.mark.parametrize("has_died", [False, True], ids=["goodbye", "lost"])
@pytest.mark.parametrize("is_cut_off", [False, True], ids=["report", "no report"])
async def test_a_subscriber_without_the_final_report_logs_that_its_loss_is_unknown(
    subscribe, reader, publisher, caplog, has_died, is_cut_off
):
    heard = await subscribe("t")
    publisher.publish("t", b"")
    await anext(heard)
    if is_cut_off:
        publisher.lose(reader)
    await publisher.socket.close(0 if is_cut_off else 1000)
    await until(lambda: reader._connections[PEER.uuid].is_broken)
    reader.peer_exited(PEER.uuid, has_died=has_died)
    await until(lambda: not reader._running)
    assert ("an unknown number of its last messages" in caplog.text) == is_cut_off


@pytest.mark.parametrize("size", [4, 3000, 100_000])
async def test_a_publisher_sends_only_the_newest_messages_to_a_slow_latest_subscription(
    subscribe, reader, publisher, size
):
    frames, count = await subscribe("cam/", LatestSubscription), 3000 if size < 100_000 else 100
    link_of(reader).pause_reading()
    for number in range(count):
        for topic in ("cam/a", "cam/b"):
            publisher.publish(topic, number.to_bytes(4).ljust(size))
    link_of(reader).resume_reading()
    await until(lambda: reader.received() and frames.skipped == 2 * count - 2)
    await publisher.flush()
    assert numbers(frames.take_all()) == [count - 1] * 2
    assert link_of(reader).received < 2_500_000 + 3 * size  # This is the window on a fast path.
    assert (frames.missed, publisher.dropped) == (0, 0)


async def test_a_subscription_without_latest_gets_everything_next_to_one_with_it(
    subscribe, publisher, reader
):
    frames, everything = await subscribe("t", LatestSubscription), await subscribe("t")
    publish_numbers(publisher, "t", 100, 100_000)
    await publisher.flush()
    assert numbers(everything.take_all()) == [*range(100)]
    await everything.aclose()
    await until(lambda: len(publisher.log.topic("t").cursors) == 1)
    received = reader.received()
    publish_numbers(publisher, "t", 100, 100_000)
    await publisher.flush()
    assert (numbers(frames.take_all()), frames.skipped) == ([99], 199)
    assert reader.received() - received < 100


async def test_the_catch_up_of_a_latest_subscription_has_one_message_per_topic(reader, publisher):
    async with LatestSubscription("t", reader.open, reader.remove) as frames:
        publish_numbers(publisher, "t", 100, 10_000)
        reader.peer_entered(PEER, await publisher.bind("tcp://127.0.0.1:*"))
        await reader.wait_complete(frames)
        assert (numbers(frames.take_all()), frames.skipped) == ([99], 99)
        assert link_of(reader).received < 20_000


async def test_a_kept_value_that_was_held_back_arrives_once_after_a_reconnect(subscribe, publisher, reader):
    states = await subscribe("state", LatestSubscription)
    link_of(reader).pause_reading()
    publish_numbers(publisher, "state", 30, 1_000_000, keep=1)
    for expected in ([29], []):
        publisher.cut()
        link_of(reader).resume_reading()
        await publisher.wait_subscribed("state", 1)
        await publisher.flush()
        assert numbers(states.take_all()) == expected


@pytest.mark.integration
@pytest.mark.parametrize("seed", further_seeds_repeat(range(5)))
async def test_latest_and_full_subscriptions_stay_ordered_across_random_disconnects(
    subscribe, publisher, seed
):
    random, seen, newest = Random(seed), [], {}
    frames, everything = await subscribe("cam/", LatestSubscription), await subscribe("log")
    for number in range(600):
        topic = random.choice(["cam/a", "cam/b", "cam/c", "log"])
        publisher.batcher.publish(topic, number.to_bytes(4).ljust(random.choice([4, 40_000])), keep=1)
        newest[topic] = number
        if random.random() < 0.1:
            await asyncio.sleep(0)
            seen += frames.take_all()
        if random.random() < 0.005:
            publisher.cut()
            await publisher.wait_subscribed("log", 1)
    await publisher.flush()
    seen += frames.take_all() + everything.take_all()
    for topic, last in newest.items():
        found = numbers(message for message in seen if message.topic == topic)
        assert (found, found[-1]) == (sorted(set(found)), last)
    assert (
        sum(message.topic == "log" for message in seen) + everything.missed
        == publisher.log.topic("log").messages
    )


async def test_a_publisher_without_subscribers_flushes_and_closes_at_once():
    async with Publisher() as publisher:
        publisher.publish("t", b"", WAITED)
        await publisher.flush()
        await publisher.drain()
        assert await publisher.socket.close(1000) == 0


@pytest.mark.parametrize(
    "endpoint", ["tcp://127.0.0.1:*", pytest.param("ipc://*", marks=linux_only("needs Unix sockets"))]
)
async def test_a_closing_publisher_counts_no_loss_for_a_subscriber_that_has_everything(
    reader, publisher, endpoint, caplog
):
    reader.peer_entered(PEER, await publisher.bind(endpoint))
    async with Inbox("t", reader.open, reader.remove) as heard:
        await reader.wait_complete(heard)
        publisher.publish("t", b"")
        await anext(heard)
        await publisher.socket.close(60_000)
    assert (publisher.dropped, caplog.text) == (0, "")


@pytest.mark.parametrize("later", [0, 2])
async def test_a_closing_publisher_counts_only_later_messages_for_a_subscriber_that_has_disconnected(
    subscribe, reader, publisher, later
):
    heard = await subscribe("t")
    publisher.publish("t", b"unacknowledged")
    await anext(heard)
    await reader.close()
    await until(lambda: not publisher.subscribers)
    publish_numbers(publisher, "t", later)
    await publisher.socket.close(10)
    assert publisher.dropped == later
