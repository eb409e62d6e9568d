"""Queues are bounded in bytes, too."""

import asyncio

import pytest

from covey.errors import MessageTooLarge, WouldBlock
from covey.messaging import Pub, Pull, Push, Sub
from covey.messaging.events import Missed
from tests.messaging.helpers import connected, soon

MIB = 1 << 20


async def test_large_messages_fill_a_queue_before_the_message_limit() -> None:
    async with Push(sndhwm_bytes=10 * MIB, linger=0) as push:
        await push.connect("tcp://127.0.0.1:9")
        for _ in range(10):
            push.send_nowait(bytes(MIB))
        with pytest.raises(WouldBlock):
            push.send_nowait(bytes(MIB))


async def test_an_empty_queue_accepts_any_message() -> None:
    async with connected(Pull(rcvhwm_bytes=1), Push(sndhwm_bytes=1)) as (pull, push):
        for _ in range(5):
            await soon(push.send(bytes(5 * MIB)))
            assert len(await soon(pull.recv())) == 5 * MIB


@pytest.mark.parametrize("options", [{"sndhwm": 0}, {"sndhwm_bytes": 0}])
async def test_a_zero_high_water_mark_means_no_limit(options: dict[str, int]) -> None:
    async with Push(linger=0, **options) as push:
        await push.connect("tcp://127.0.0.1:9")
        large = bytes(10 * MIB)
        for _ in range(30):
            push.send_nowait(large)


@pytest.mark.integration
@pytest.mark.parametrize("endpoint", ["tcp://127.0.0.1:*", "inproc://bounded"])
async def test_a_slow_reader_is_sent_no_more_than_it_may_hold(endpoint: str) -> None:
    binder, connecter = Pull(rcvhwm_bytes=4 * MIB, rcvbuf=65536), Push(sndhwm_bytes=4 * MIB, sndbuf=65536)
    async with connected(binder, connecter, endpoint=endpoint) as (pull, push):
        body, sent = bytes(MIB // 2), 0
        try:
            async with asyncio.timeout(0.5):
                while True:
                    await push.send(body)
                    sent += 1
        except TimeoutError:
            pass
        assert sent < 25
        for _ in range(sent):
            assert len(await soon(pull.recv())) == len(body)
        await soon(push.send(b"there is room again"))
        assert await soon(pull.recv()) == b"there is room again"


async def test_a_stalled_subscriber_costs_a_publisher_no_more_than_the_limit() -> None:
    async with connected(Pub(sndhwm_bytes=4 * MIB, sndbuf=65536), Sub(rcvhwm=1, rcvbuf=65536)) as (pub, sub):
        sub.subscribe(b"")
        await soon(pub.wait_subscribed())
        for _ in range(100):
            await pub.send(bytes(MIB))
        assert pub.statistics().dropped >= 90
        await pub.send_many([bytes(MIB)] * 100)
        dropped = pub.statistics().dropped
        assert dropped >= 190
        events = sub.events()
        for _ in range(200 - dropped):
            assert len(await soon(sub.recv())) == MIB
        assert await soon(anext(events)) == Missed(
            next(iter(sub._connections.dialers.values())).endpoint, dropped
        )
        assert sub.statistics().missed == dropped


async def test_batched_messages_count_towards_the_limit() -> None:
    async with connected(Pub(sndhwm_bytes=4 * MIB), Sub(), Sub()) as (pub, *subs):
        for sub in subs:
            sub.subscribe(b"")
        await soon(pub.wait_subscribed(count=2))
        for number in range(20):
            await pub.send(b"%d" % number)
            await pub.send(bytes(MIB // 4))
        for sub in subs:
            for number in range(20):
                assert await soon(sub.recv()) == b"%d" % number
                assert len(await soon(sub.recv())) == MIB // 4


async def test_a_frame_that_the_peer_would_reject_is_refused_and_affects_no_other() -> None:
    async with connected(Pull(maxmsgsize=1000), Push()) as (pull, push):
        for number in range(20):
            await push.send(b"%d" % number)
            with pytest.raises(MessageTooLarge, match="1000"):
                await push.send(bytes(1001))
            await push.send_multipart([bytes(1000), b""])
        for number in range(20):
            assert await soon(pull.recv()) == b"%d" % number
            assert await soon(pull.recv_multipart()) == [bytes(1000), b""]


async def test_queued_messages_that_the_peer_would_reject_are_dropped_and_counted() -> None:
    async with Pull(maxmsgsize=1000) as pull, Push(immediate=False) as push:
        await push.connect("inproc://late")
        for size in (1, 1001, 2):
            await push.send(bytes(size))
        await pull.bind("inproc://late")
        assert [len(await soon(pull.recv())) for _ in range(2)] == [1, 2]
        assert push.statistics().dropped == 1


async def test_a_subscriber_with_a_limit_misses_only_larger_messages() -> None:
    async with connected(Pub(), Sub(maxmsgsize=1000), Sub()) as (pub, *subs):
        for sub in subs:
            sub.subscribe(b"")
        await soon(pub.wait_subscribed(count=2))
        for _ in range(3):
            await pub.send(bytes(1))
            await pub.send(bytes(1001))
        await pub.send_many([bytes(1001), bytes(2)])
        assert [len(await soon(subs[0].recv())) for _ in range(4)] == [1, 1, 1, 2]
        assert [len(await soon(subs[1].recv())) for _ in range(8)] == [1, 1001, 1, 1001, 1, 1001, 1001, 2]
        assert pub.statistics().dropped == 4


@pytest.mark.parametrize("kind", [Push, Pub])
async def test_large_messages_behind_a_small_one_are_bounded_too(kind: type[Push | Pub]) -> None:
    reader = Pull(rcvhwm=1, rcvbuf=65536) if kind is Push else Sub(rcvhwm=1, rcvbuf=65536)
    async with connected(kind(sndhwm_bytes=4 * MIB, sndbuf=65536), reader) as (sender, _):
        if isinstance(reader, Sub):
            reader.subscribe(b"")
            await soon(sender.wait_subscribed())
        body = bytes(MIB)

        async def send_all() -> None:
            await sender.send(b"small")
            for _ in range(100):
                await sender.send(body)

        sending = asyncio.create_task(send_all())
        await asyncio.sleep(0.1)
        assert sender.statistics().connections[0].outbox < 10
        sending.cancel()
