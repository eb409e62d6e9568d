"""Plain SUB sockets as subscribers."""

import asyncio

import pytest

from covey.mesh.topics.log import cursor
from covey.messaging import Sub
from covey.security.trust.patterns import Patterns
from tests.waiting import until


@pytest.fixture
async def subscribe(publisher):
    endpoint, sockets = await publisher.bind("tcp://127.0.0.1:*"), []

    async def open_one(prefix):
        sockets.append(Sub())
        await sockets[-1].connect(endpoint)
        sockets[-1].subscribe(prefix)
        await until(lambda: sum(bool(one.patterns) for one in publisher.subscribers.values()) == len(sockets))
        return sockets[-1]

    async with asyncio.timeout(60):
        yield open_one
    for socket in sockets:
        await socket.close()


async def test_publish_counts_the_sockets_whose_prefix_matches(publisher, subscribe):
    one, _ = await subscribe(b"a"), await subscribe(b"ab")
    assert [publisher.publish(topic, b"x") for topic in ("ab", "ac", "b")] == [2, 1, 0]
    one.unsubscribe(b"a")
    await until(lambda: publisher.publish("ab", b"x") == 1)


async def test_a_slow_socket_loses_the_oldest_messages_which_are_counted(publisher, subscribe, monkeypatch):
    monkeypatch.setattr(cursor, "MAX_QUEUED_BATCHES", 4)
    sub, numbers = await subscribe(b"t"), []
    for number in range(20):
        publisher.publish("t", bytes([number]) * (4 << 20))
    while numbers[-1:] != [19]:
        _, data = await sub.recv_multipart()
        numbers.append(data[0])
    assert numbers == sorted(set(numbers))
    assert 0 < publisher.dropped == 20 - len(numbers)


async def test_live_messages_wait_behind_kept_values(publisher, subscribe):
    kept = [[b"kept/%d" % number, bytes(30_000)] for number in range(500)]  # more than the kernel holds
    live = [[b"live", b"%d" % number] for number in range(1000)]
    for topic, data in kept:
        publisher.publish(topic.decode(), data, keep=1)
    sub = await subscribe(b"")
    for topic, data in live:
        assert publisher.publish(topic.decode(), data) == 1
    assert [await sub.recv_multipart() for _ in kept + live] == kept + live
    assert publisher.dropped == 0


async def test_a_socket_gets_only_the_topics_that_it_may_receive_at_the_time(publisher, subscribe):
    permitted = [Patterns(("temp/*",))]
    publisher.socket.content.access.topics_permitted_to = lambda _properties: permitted[0]
    publisher.publish("secret", b"kept", keep=1)
    sub = await subscribe(b"")
    assert [publisher.publish(topic, b"1") for topic in ("temp/x/y", "temp/x")] == [0, 1]
    permitted[0] = Patterns(("temp/x/*",))
    publisher.apply_permissions()
    assert [publisher.publish(topic, b"2") for topic in ("temp/x", "temp/x/y")] == [0, 1]
    assert [await sub.recv_multipart() for _ in range(2)] == [[b"temp/x", b"1"], [b"temp/x/y", b"2"]]
