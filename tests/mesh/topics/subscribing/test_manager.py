"""Reading other nodes' topics, from real publishers."""

import asyncio
import time
from collections import Counter
from typing import Any
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.host import AccessPolicy
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.log import cursor, frames
from covey.mesh.topics.properties import WAITED
from covey.mesh.topics.subscribing.local import LocalDelivery
from covey.mesh.topics.subscribing.manager import SubscriptionManager
from covey.mesh.topics.wire import WANTS_COUNTERS
from covey.messaging import Sub, XPub
from tests.mesh.topics.ends import Publisher, new_reader, protocol_of
from tests.waiting import until

PEER = Peer(UUID(int=1), "a", "tcp://127.0.0.1:1")


def subscription(reader: SubscriptionManager, pattern: str, **options: Any) -> Inbox[Any]:
    return Inbox(pattern, reader.open, reader.remove, **options)


async def take(source: Inbox[Any], count: int) -> list[bytes]:
    return [(await anext(source)).data for _ in range(count)]


def publish_each(publisher: Publisher, topics: str, data: bytes = b"") -> None:
    for topic in topics:
        publisher.publish(topic, data)


async def meet(reader: SubscriptionManager, publisher: Publisher | XPub) -> str:
    endpoint = await publisher.bind("tcp://127.0.0.1:*")
    reader.peer_entered(PEER, endpoint)
    return endpoint


async def test_messages_go_to_the_subscriptions_that_match(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    async with (
        subscription(reader, "a") as first,
        subscription(reader, "a/*/x") as second,
        subscription(reader, "q"),
    ):
        await meet(reader, publisher)
        await publisher.wait_subscribed("q/q", 1)
        assert publisher.publish("a/1/x", b"1") == 1
        assert publisher.publish("a/c", b"2") == 1
        assert publisher.publish("ac", b"3") == 0
        assert await take(first, 2) == [b"1", b"2"]
        message = await anext(second)
        assert (message.topic, message.sender, message.kept) == ("a/1/x", PEER, False)
        assert abs(message.sent - time.time()) < 5
    assert reader.received() == 2


async def test_nothing_is_sent_to_a_subscription_that_was_closed(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    await meet(reader, publisher)
    async with subscription(reader, "a"):
        await publisher.wait_subscribed("a", 1)
    await until(lambda: not (publisher.publish("a", b"")))


@pytest.mark.parametrize("size", [1, 100_000])
async def test_kept_values_come_first_and_once(
    reader: SubscriptionManager, publisher: Publisher, size: int
) -> None:
    for number in range(5):
        publisher.publish("kept", bytes((number,)) * size, keep=3)
    publisher.publish("fleeting", b"x")
    await meet(reader, publisher)
    async with subscription(reader, "") as everything:
        await reader.wait_complete(everything)
        publisher.publish("kept", b"new", keep=3)
        found = [await anext(everything) for _ in range(4)]
        assert [message.data[:1] for message in found] == [b"\x02", b"\x03", b"\x04", b"n"]
        assert [message.kept for message in found] == [True, True, True, False]
        async with subscription(reader, "ke*") as second:
            await reader.wait_complete(second)
            assert [message.data[:1] for message in second.take_all()] == [b"\x03", b"\x04", b"n"]
        assert everything.take_all() == []
        publisher.forget("kept")
        async with subscription(reader, "") as third:
            await reader.wait_complete(third)
            assert third.take_all() == []


async def test_a_new_subscriber_gets_messages_published_while_it_connects(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    publisher.publish("t", b"too old", keep=1)
    publisher.publish("t", b"before", keep=1)
    publisher.publish("t", b"fleeting")
    async with subscription(reader, "t") as waiting:
        publisher.publish("t", b"early", keep=1)
        publisher.publish("t", b"second")
        await meet(reader, publisher)
        await reader.wait_complete(waiting)
        publisher.publish("t", b"late")
        found = [await anext(waiting) for _ in range(4)]
        assert [(message.data, message.kept) for message in found] == [
            (b"before", True),
            (b"early", False),
            (b"second", False),
            (b"late", False),
        ]


async def test_a_subscription_can_look_back(reader: SubscriptionManager, publisher: Publisher) -> None:
    publisher.publish("t", b"early")
    publisher.publish("t", b"replaced", keep=1)
    publisher.publish("t", b"kept", keep=1)
    new, late = subscription(reader, "t"), subscription(reader, "t")
    new.lookback = 5.0
    async with new, late:
        await meet(reader, publisher)
        await reader.wait_complete(late)
        publisher.publish("t", b"new")
        assert await take(new, 3) == [b"early", b"kept", b"new"]
        assert await take(late, 2) == [b"kept", b"new"]
        third = subscription(reader, "t")
        third.lookback = 5.0
        async with third:
            assert await take(third, 3) == [b"early", b"kept", b"new"]
            await reader.wait_complete(third)
            assert third.take_all() == []
        publisher.cut()
        await publisher.wait_subscribed("t", 1)
        publisher.publish("t", b"end")
        assert await take(new, 1) == [b"end"]


@pytest.mark.integration
@pytest.mark.parametrize(("held", "lost"), [(10, 0), (5, 1)])
async def test_a_reconnect_replays_queued_messages_and_counts_the_rest(
    reader: SubscriptionManager, publisher: Publisher, monkeypatch: pytest.MonkeyPatch, held: int, lost: int
) -> None:
    monkeypatch.setattr(cursor, "MAX_QUEUED_BATCHES", held)
    async with subscription(reader, "t") as heard, subscription(reader, "**") as everything:
        await meet(reader, publisher)
        await reader.wait_complete(everything)
        publisher.publish("t", b"kept", keep=1)
        assert await take(heard, 1) == [b"kept"]
        for outage in range(3):
            await publisher.flush()
            publisher.cut()
            for number in range(5):
                publisher.publish("t", b"%d" % number)
            publisher.publish("t", b"current", keep=1)
            await publisher.flush()
            publisher.publish("t", b"next")
            expected = [b"0", b"1", b"2", b"3", b"4", b"current", b"next"]
            first = await anext(heard)
            assert (first.data, first.kept, first.missed) == (expected[lost], False, lost)
            assert await take(heard, 6 - lost) == expected[lost + 1 :]
            assert heard.missed == everything.missed == lost * (outage + 1)
        await publisher.flush()
        assert len(everything.take_all()) + everything.missed == publisher.batcher.published


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_returning_peer_replays_missed_messages(
    reader: SubscriptionManager, publisher: Publisher, is_replaced: bool
) -> None:
    async with subscription(reader, "t") as heard:
        endpoint = await meet(reader, publisher)
        await publisher.wait_subscribed("t", 1)
        publisher.publish("t", b"kept", keep=1)
        publisher.publish("t", b"1")
        assert await take(heard, 2) == [b"kept", b"1"]
        reader.peer_exited(PEER.uuid, at_once=True, has_died=True)
        await until(lambda: not publisher.subscribers)
        for _ in range(5):
            publisher.publish("t", b"lost")
        if is_replaced:
            publisher.publish("t", b"other", keep=1)
        reader.peer_entered(PEER, endpoint)
        await reader.wait_complete(heard)
        publisher.publish("t", b"back")
        found = [(message.data, message.kept) for message in [await anext(heard) for _ in range(7)]]
        lost = [(b"lost", False)] * 5
        assert found[:-1] == ([*lost, (b"other", False)] if is_replaced else [*lost, (b"kept", True)])
        assert (found[-1], heard.missed) == ((b"back", False), 0)


@pytest.mark.parametrize("is_gone", [False, True])
async def test_messages_arrive_or_are_counted_as_missed_on_their_own_topic(
    reader: SubscriptionManager, publisher: Publisher, is_gone: bool
) -> None:
    async with subscription(reader, "**") as everything, subscription(reader, "b") as one:
        endpoint = await meet(reader, publisher)
        await reader.wait_complete(everything)
        await reader.wait_complete(one)
        publish_each(publisher, "aaab")
        found = [await anext(everything) for _ in range(4)]
        publish_each(publisher, "aabbbb")  # most of these are in flight when the connection breaks
        if is_gone:
            reader.peer_exited(PEER.uuid, at_once=True, has_died=True)
        publisher.cut()
        publish_each(publisher, "abbbc")
        if is_gone:
            reader.peer_entered(PEER, endpoint)
        await publisher.wait_subscribed("a", 1)
        publish_each(publisher, "abc", b"end")
        while sum(message.data == b"end" for message in found) < 3:
            found.append(await anext(everything))
        accounted = Counter[str]()
        for message in found:
            accounted[message.topic] += 1 + message.missed
        assert accounted.total() == publisher.batcher.published
        assert len(found) + everything.missed == publisher.batcher.published
        assert accounted == {"a": 7, "b": 9, "c": 2}
        of_one = [await anext(one)]
        while of_one[-1].data != b"end":
            of_one.append(await anext(one))
        assert len(of_one) + one.missed == 9


async def test_batched_messages_are_counted_for_a_subscriber_that_was_declared_dead(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    async with subscription(reader, "t") as heard:
        endpoint = await meet(reader, publisher)
        await reader.wait_complete(heard)
        reader.peer_exited(PEER.uuid, at_once=True, has_died=True)
        publisher.lose(reader)
        assert not publisher.socket.recipients.sessions
        for _ in range(1000):
            publisher.batcher.publish("t", b"lost")
        publisher.log.flush()
        publisher.release_recent()
        reader.peer_entered(PEER, endpoint)
        await reader.wait_complete(heard)
        assert heard.missed == 1000


async def test_losses_are_reported_to_a_slow_subscriber(
    reader: SubscriptionManager, publisher: Publisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cursor, "MAX_QUEUED_BATCHES", 4)
    async with subscription(reader, "t") as heard:
        await meet(reader, publisher)
        await reader.wait_complete(heard)
        for number in range(20):
            publisher.publish("t", bytes([number]) * (4 << 20))
        number = -1
        while number < 19:
            message = await anext(heard)
            number += 1 + message.missed
            assert message.data[0] == number
        assert 0 < heard.missed == publisher.dropped


async def test_nobody_waits_for_a_subscriber_that_is_gone(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    async with subscription(reader, "t"):
        await meet(reader, publisher)
        await publisher.wait_subscribed("t", 1)
        protocol_of(reader, PEER.uuid).link.pause_reading()  # like a stopped process
        large = bytes(4 << 20)
        for _ in range(80):
            publisher.publish("t", large, WAITED)
        waiting = asyncio.create_task(publisher.wait_for_room("t"))
        await asyncio.sleep(0.05)
        assert not waiting.done()
        publisher.lose(reader)
        await waiting


async def test_last_words_are_delivered_when_a_peer_dies_and_not_when_it_leaves(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    endpoint = await meet(reader, publisher)
    async with subscription(reader, "state/*") as states:
        publisher.set_will("state/a", 1, b"offline")
        publisher.set_will("other", 1, b"unheard")
        await reader.wait_complete(states)
        reader.peer_exited(PEER.uuid)
        reader.peer_entered(PEER, endpoint)
        await publisher.wait_subscribed("state/a", 1)
        await reader.wait_complete(states)
        reader.peer_exited(PEER.uuid, has_died=True)
        assert [(one.topic, one.value) for one in await states.next_many()] == [("state/a", "offline")]


async def test_a_peer_with_oversized_last_words_is_refused(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    await meet(reader, publisher)
    async with subscription(reader, "t") as heard:
        await reader.wait_complete(heard)
        ((pipe, subscriber),) = publisher.subscribers.items()
        subscriber.send_control(frames.encode(frames.Will("t", 0, 0, bytes(65_537))))
        await until(lambda: pipe not in publisher.subscribers)


async def test_a_peer_can_report_no_more_losses_than_it_can_have_published(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    reader.access = AccessPolicy()
    reader.access.may_receive = lambda peer, topic: topic.startswith(b"t")
    began = time.monotonic()
    async with subscription(reader, "t") as heard, subscription(reader, "other") as other:
        await meet(reader, publisher)
        await reader.wait_complete(heard)
        await reader.wait_complete(other)
        for name in ("other", "t", "t/2") * 10:
            publisher.log.topic(name).number += 10**17
            publisher.publish(name, b"")
        await take(heard, 20)
        # It may have published for a minute before, and there are two subscriptions.
        assert 0 < heard.missed < 2 * 10_000_000 * (time.monotonic() - began + 60)
        assert other.missed == 0


@pytest.mark.parametrize("theirs", [2**63 - 1, 2**63, 2**64 - 1])
async def test_a_peer_whose_clock_is_impossible_is_refused(
    reader: SubscriptionManager, publisher: Publisher, theirs: int
) -> None:
    async with subscription(reader, "t") as heard:
        await meet(reader, publisher)
        await reader.wait_complete(heard)
        ((pipe, subscriber),) = publisher.subscribers.items()
        subscriber.send_control(frames.encode(frames.Clock(time.time_ns(), theirs)))
        await until(lambda: pipe not in publisher.subscribers)
        async with subscription(reader, "t") as another:
            await reader.wait_complete(another)


@pytest.mark.promise("floods")
async def test_the_state_of_departed_peers_is_bounded(
    reader: SubscriptionManager, publisher: Publisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    endpoint = await meet(reader, publisher)
    async with subscription(reader, "") as everything:
        for number in range(20):
            publisher.set_will(f"t/{number}", 0, bytes(10_000))
        await reader.wait_complete(everything)
        for number in range(20):
            publisher.publish(f"t/{number}", b"")
        await take(everything, 20)
        monkeypatch.setattr("covey.mesh.topics.subscribing.manager._MAX_COUNTS", 15)
        for has_died in (True, False):
            reader.peer_exited(PEER.uuid, at_once=True, has_died=has_died)
            (session,) = reader._departed.values()
            assert not session.count_numbers()
            assert not reader.wills.covers("t/0")
            reader.peer_entered(PEER, endpoint)
            await reader.wait_complete(everything)
            publisher.publish("t", b"new")
            while (await anext(everything)).data != b"new":
                pass
        assert everything.missed == 0


async def test_names_of_topics_are_cached_up_to_a_limit(
    reader: SubscriptionManager, publisher: Publisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.mesh.topics.subscribing.delivery._MAX_CHECKED_TOPICS", 10)
    await meet(reader, publisher)
    async with subscription(reader, "t") as heard:
        await publisher.wait_subscribed("t", 1)
        for number in range(100):
            publisher.publish(f"t/{number}/" + "x" * (number % 2 * 60_000), b"")
        assert len(await take(heard, 100)) == 100
        (source,) = reader._connections.values()
        assert sum(map(len, source.progress.stream(heard).checked_topics)) < 100


@pytest.mark.integration
@pytest.mark.parametrize(
    ("pattern", "flags", "count"),
    # The wildcards exceed the limit with the 121st pattern, which the publisher notices at the 128th.
    [("a*/" * 1100, 0, 300), ("x" * 65_000, 0, 1100), ("t", WANTS_COUNTERS, 200)],
    ids=["wildcards", "long", "watches"],
)
async def test_a_subscriber_that_asks_for_too_much_is_refused(
    reader: SubscriptionManager, publisher: Publisher, pattern: str, flags: int, count: int
) -> None:
    await meet(reader, publisher)
    async with subscription(reader, "t") as heard:
        await reader.wait_complete(heard)
        (pipe,) = publisher.subscribers
        greedy = subscription(reader, pattern)
        greedy.wants = flags
        protocol = protocol_of(reader, PEER.uuid)
        for number in range(count):
            greedy.id = 10**9 + number
            protocol.subscribe(greedy)
        await until(lambda: pipe not in publisher.subscribers)


async def test_subscribers_learn_what_was_forgotten_and_until_when(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    reported: list[tuple[str, UUID, int]] = []

    def tell(*order: Any) -> None:
        if order not in reported:  # it arrives as a notice and as a tombstone
            reported.append(order)

    publisher.socket.content.tombstones.uuid = PEER.uuid
    heard = subscription(reader, "t")
    heard.forgotten = tell
    publisher.forget("t/before")
    publisher.forget("other")
    async with heard:
        await meet(reader, publisher)
        await reader.wait_complete(heard)
        assert [topic for topic, *_ in reported] == ["t/before"]
        for _ in range(3):  # all this arrives together
            publisher.publish("t", b"old")
        publisher.forget("t")
        publisher.publish("t", b"new")
        found = [await anext(heard) for _ in range(4)]
        assert reported[1:] == [("t", PEER.uuid, reported[1][2])]
        assert found[2].published < reported[1][2] < found[3].published
        publisher.cut()
        publisher.forget("t/while away")
        publisher.publish("t", b"after", keep=1)
        assert (await anext(heard)).data == b"after"
        assert [topic for topic, *_ in reported] == ["t/before", "t", "t/while away"]
        again = subscription(reader, "t")  # like a restarted keeper
        again.forgotten = heard.forgotten
        reported.clear()
        async with again:
            await reader.wait_complete(again)
            assert {topic for topic, *_ in reported} == {"t/before", "t", "t/while away"}


async def test_a_plain_publisher_is_read_by_prefixes(reader: SubscriptionManager) -> None:
    async with XPub(linger=0) as publisher:
        await meet(reader, publisher)
        async with subscription(reader, "a/*/c") as heard, subscription(reader, "a/b/c"):
            assert {await publisher.recv(), await publisher.recv()} == {b"\x01a/", b"\x01a/b/c"}
            for message in (["a/b"], ["a/b/d", "1"], ["a/b/c", "2", "3"], ["a/b/c", "4"]):
                await publisher.send_multipart([part.encode() for part in message])
            message = await anext(heard)
            assert (message.topic, message.data) == ("a/b/c", b"4")
        assert {await publisher.recv(), await publisher.recv()} == {b"\x00a/", b"\x00a/b/c"}


async def test_what_a_plain_publisher_sent_before_it_left_is_known(reader: SubscriptionManager) -> None:
    async with XPub(linger=0) as publisher, subscription(reader, "t") as heard:
        await meet(reader, publisher)
        await publisher.recv()
        await publisher.send_multipart([b"t", b"1"])
        assert await take(heard, 1) == [b"1"]
        arrived = time.time_ns()
        reader.peer_exited(PEER.uuid)
        await publisher.close()
        await until(lambda: arrived <= reader.position_of(PEER.uuid, heard) < arrived + 10**9)


async def test_a_plain_subscriber_gets_two_frames_and_kept_values(publisher: Publisher) -> None:
    publisher.publish("temp/a", b"kept", keep=1)
    publisher.publish("temp/b", bytes(100_000), keep=1)
    async with Sub() as sub, asyncio.timeout(60):
        await sub.connect(await publisher.bind("tcp://127.0.0.1:*"))
        sub.subscribe(b"temp/")
        await publisher.wait_subscribed("temp/a", 1)
        publisher.publish("temp/a", b"new")
        found = [await sub.recv_multipart() for _ in range(3)]
        assert found == [[b"temp/a", b"kept"], [b"temp/b", bytes(100_000)], [b"temp/a", b"new"]]


@pytest.mark.parametrize("size", [0, 1, 33, 5000])
async def test_messages_of_one_loop_iteration_arrive_in_order(
    reader: SubscriptionManager, publisher: Publisher, size: int
) -> None:
    await meet(reader, publisher)
    async with subscription(reader, "") as heard:
        await publisher.wait_subscribed("t", 1)
        publish, sent = publisher.batcher.publish, []
        for number in range(1000):
            data = number.to_bytes(2) * size
            publish("t" if number % 300 else "u", data)
            sent.append(data)
        publish("t", b"end")
        found = [await anext(heard) for _ in range(1001)]
        assert [message.data for message in found] == [*sent, b"end"]
        assert [message.published for message in found] == sorted({message.published for message in found})
        assert publisher.batcher.published == reader.received() == 1001


async def test_a_reader_without_subscriptions_does_not_connect(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    await meet(reader, publisher)
    await asyncio.sleep(0.05)
    assert len(publisher.subscribers) == 0
    async with subscription(reader, "a"):
        await publisher.wait_subscribed("a", 1)


async def test_the_last_messages_of_a_leaving_peer_are_still_read(reader: SubscriptionManager) -> None:
    publisher = Publisher()
    await meet(reader, publisher)
    async with subscription(reader, "") as everything:
        await publisher.wait_subscribed("t", 1)
        for number in range(1000):
            publisher.publish("t", str(number).encode())
        reader.peer_exited(PEER.uuid)
        await publisher.socket.close(60_000)
        assert await take(everything, 1000) == [str(number).encode() for number in range(1000)]


async def test_connections_from_a_lost_address_are_replaced() -> None:
    one, other = Publisher(), Publisher()
    async with one, other, asyncio.TaskGroup() as tasks, asyncio.timeout(60):
        origins = {await publisher.bind("tcp://127.0.0.1:*"): "10.0.0.1" for publisher in (one, other)}
        reader = new_reader(tasks)
        reader.host.local_address = lambda endpoint: origins[endpoint]
        for number, endpoint in enumerate(origins):
            reader.peer_entered(Peer(UUID(int=number), "", endpoint), endpoint)
        async with subscription(reader, "t") as heard:
            await one.wait_subscribed("t", 1)
            await other.wait_subscribed("t", 1)
            one.publish("t", b"kept", keep=1)
            assert await take(heard, 1) == [b"kept"]
            (former,) = one.subscribers
            origins[next(iter(origins))] = "10.0.0.2"
            reader.relocated()
            sent, found = 0, heard.take_all()
            while former in one.subscribers or not found:
                one.publish("t", b"new")
                sent += 1
                await asyncio.sleep(0.01)
                found += heard.take_all()
            while sum(1 + message.missed for message in found) < sent:
                found.append(await anext(heard))
            # Kept values are not repeated, and messages lost meanwhile are counted.
            assert {message.data for message in found} == {b"new"}
            assert sum(1 + message.missed for message in found) == sent
            assert len(other.subscribers) == 1
        await reader.close()


async def test_a_second_address_change_before_reconnecting_repeats_and_hides_nothing() -> None:
    origins = {"now": "10.0.0.1"}
    async with (
        Publisher() as publisher,
        asyncio.TaskGroup() as tasks,
        asyncio.timeout(60),
    ):
        reader = new_reader(tasks)
        reader.host.local_address = lambda endpoint: origins["now"]
        async with subscription(reader, "t") as heard:
            await meet(reader, publisher)
            await reader.wait_complete(heard)
            publisher.publish("t", b"kept", keep=1)
            publisher.publish("t", b"1")
            assert await take(heard, 2) == [b"kept", b"1"]
            for number in range(3):
                origins["now"] = f"10.0.0.{number}"
                reader.relocated()
            for _ in range(5):
                publisher.publish("t", b"away")
            await reader.wait_complete(heard)
            publisher.publish("t", b"end")
            assert await take(heard, 6) == [*[b"away"] * 5, b"end"]
            assert heard.missed == 0
        await reader.close()


async def test_own_messages_reach_only_subscriptions_with_own(
    reader: SubscriptionManager, publisher: Publisher
) -> None:
    local = LocalDelivery(publisher.batcher, reader.wills, reader.host)
    for data in (b"replaced", b"kept", bytes(100_000)):
        publisher.publish("topic", data, keep=2)
    async with (
        Inbox("topic", local.add, local.remove, own=True) as own,
        subscription(reader, "topic") as others,
    ):
        publisher.publish("topic", b"x")
        publisher.publish("other", b"y")
        found = [await anext(own) for _ in range(3)]
        assert [(message.data, message.kept) for message in found] == [
            (b"kept", True),
            (bytes(100_000), True),
            (b"x", False),
        ]
        assert [*own.take_all(), *others.take_all()] == []
    assert publisher.batcher.local_sink is None


async def test_a_closed_reader_ends_subscriptions_old_and_new(reader: SubscriptionManager) -> None:
    async with subscription(reader, "") as old:
        await reader.close()
        assert [message async for message in old] == []
    async with subscription(reader, "") as new:
        assert [message async for message in new] == []
    assert reader.dropped() == 0


@pytest.mark.parametrize("size", [10, 1000])
async def test_an_application_may_close_a_subscription_in_the_middle_of_a_batch(
    reader: SubscriptionManager, publisher: Publisher, size: int
) -> None:
    await meet(reader, publisher)
    async with subscription(reader, "t") as whole:
        part = aiter(subscription(reader, "t"))

        async def take_one() -> bytes:
            async with part:
                return (await anext(part)).data

        first = asyncio.create_task(take_one())
        await publisher.wait_subscribed("t", 1)
        for opened in (whole, part):
            await reader.wait_complete(opened)
        for number in range(300):
            publisher.publish("t", number.to_bytes(size))
        assert await first == bytes(size)
        assert await take(whole, 300) == [number.to_bytes(size) for number in range(300)]
        assert part.take_all() == []
