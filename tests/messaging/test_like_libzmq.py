"""Behaviour that libzmq's users rely on, socket type by socket type."""

import asyncio
import threading
from typing import Any

import pytest

from covey.messaging import Dealer, Dish, Pair, Pub, Pull, Push, Radio, Rep, Req, Router, Sub
from covey.messaging.events import Disconnected, GivenUp
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient, CurveServer
from covey.transports.zmtp.heartbeat import Heartbeat
from tests.messaging.helpers import connected, soon
from tests.messaging.test_authenticators import bound, outcome
from tests.ports import free_port

ZAP = "inproc://zeromq.zap.01"


async def settled() -> None:
    """Give messages on loopback time to arrive."""
    await asyncio.sleep(0.05)


async def test_a_connecting_publisher_queues_while_its_subscriber_restarts() -> None:
    async with Pub(linger=0, sndhwm=10, reconnect_ivl=10) as pub:
        sub = Sub()
        endpoint = await sub.bind("tcp://127.0.0.1:*")
        sub.subscribe(b"")
        await pub.connect(endpoint)
        await soon(pub.wait_subscribed())
        await sub.close()
        while pub.connected_count():
            await soon(pub._connections.changed.wait())
        for number in range(15):
            await pub.send(b"%d" % number)
        assert pub.statistics().dropped == 5
        async with Sub() as again:
            again.subscribe(b"")
            await again.bind(endpoint)
            assert [await soon(again.recv()) for _ in range(10)] == [b"%d" % number for number in range(10)]


async def test_conflating_returns_the_newest_of_each_publisher() -> None:
    async with Pub() as one, Pub() as two, Sub(conflate=True) as sub:
        sub.subscribe(b"")
        for pub in (one, two):
            await sub.connect(await pub.bind("tcp://127.0.0.1:*"))
            await soon(pub.wait_subscribed())
        for number in (1, 2):
            await one.send(b"one %d" % number)
            await two.send(b"two %d" % number)
            await settled()
            first = await soon(sub.recv())
            assert first.endswith(b"%d" % number)


async def test_hello_messages_precede_queued_messages() -> None:
    async with Router(linger=0) as router, Dealer(hello_msg=b"hello", probe_router=True) as dealer:
        endpoint = f"tcp://127.0.0.1:{free_port()}"
        await dealer.connect(endpoint)
        await dealer.send(b"queued")
        await router.bind(endpoint)
        assert [(await soon(router.recv_multipart()))[1] for _ in range(3)] == [b"hello", b"", b"queued"]


async def test_no_hiccup_without_a_connection() -> None:
    async with Pub() as other, Dealer(hiccup_msg=b"hiccup", reconnect_ivl=1, linger=0) as dealer:
        await dealer.connect(await other.bind("tcp://127.0.0.1:*"))
        async with asyncio.timeout(60):
            while dealer.statistics().handshakes_failed < 2:
                await settled()
        assert dealer.recv_many_nowait() == []


@pytest.mark.parametrize("rcvhwm", [1, 1000])
async def test_a_relaxed_req_discards_an_unread_reply(rcvhwm: int) -> None:
    async with connected(Rep(), Req(req_relaxed=True, req_correlate=True, rcvhwm=rcvhwm)) as (rep, req):
        for question in (b"1", b"2"):
            await req.send(question)
            await rep.send(await soon(rep.recv()))
            await settled()
        assert await soon(req.recv()) == b"2"


@pytest.mark.parametrize("options", [{"reconnect_ivl": -1}, {"reconnect_stop": 1}])
async def test_an_event_reports_an_abandoned_endpoint(options: dict[str, int]) -> None:
    async with Dealer(linger=0, **options) as dealer:
        events = dealer.events()
        await dealer.connect("tcp://127.0.0.1:9")
        assert isinstance(await soon(events.__anext__()), GivenUp)


async def test_queued_messages_are_dropped_after_unsubscribing() -> None:
    async with connected(Pub(), Sub()) as (pub, sub):
        for topic in (b"a", b"b"):
            sub.subscribe(topic)
            await soon(pub.wait_subscribed(topic))
        for number in range(3):
            await pub.send(b"a%d" % number)
            await pub.send(b"b%d" % number)
        assert await soon(sub.recv()) == b"a0"
        await settled()
        sub.unsubscribe(b"a")
        assert [await soon(sub.recv()) for _ in range(3)] == [b"b0", b"b1", b"b2"]
        assert sub.recv_many_nowait() == []


async def test_cancelling_a_topic_after_each_message_does_not_check_the_whole_backlog(monkeypatch) -> None:
    topics = [b"%03d" % number for number in range(600)]
    async with connected(Pub(), Sub()) as (pub, sub):
        for topic in topics:
            sub.subscribe(topic)
        await soon(pub.wait_subscribed(topics[-1]))
        await pub.send_many(topics)
        await settled()
        checked = []
        is_wanted = Sub.is_wanted
        monkeypatch.setattr(Sub, "is_wanted", lambda *arguments: checked.append(1) or is_wanted(*arguments))
        for topic, next_topic in zip(topics[::2], topics[1::2], strict=True):
            assert await soon(sub.recv()) == topic
            sub.unsubscribe(next_topic)
        assert sub.recv_many_nowait() == []
        assert len(checked) < 20 * len(topics)


async def test_queued_messages_are_dropped_after_leaving_a_group() -> None:
    async with connected(Radio(), Dish()) as (radio, dish):
        for group in ("a", "b"):
            dish.join(group)
            await soon(radio.wait_joined(group))
        for number in range(2):
            await radio.send(b"a%d" % number, group="a")
            await radio.send(b"b%d" % number, group="b")
        assert await soon(dish.recv()) == b"a0"
        await settled()
        dish.leave("a")
        assert [await soon(dish.recv()) for _ in range(2)] == [b"b0", b"b1"]


async def test_a_pair_talks_to_the_endpoint_that_it_connected_to_first() -> None:
    async with Pair() as one, Pair() as two, Pair(linger=0) as pair:
        first = await one.bind("tcp://127.0.0.1:*")
        events = pair.events()
        await pair.connect(first)
        await pair.connect(await two.bind("tcp://127.0.0.1:*"))
        assert isinstance(await soon(events.__anext__()), Disconnected)
        for number in range(6):
            await pair.send(b"%d" % number)
        assert [await soon(one.recv()) for _ in range(6)] == [b"%d" % number for number in range(6)]
        await pair.disconnect(first)
        await pair.send(b"next")
        assert await soon(two.recv()) == b"next"


async def test_each_connection_may_have_a_server_key_of_its_own() -> None:
    own, *servers = (CurveKeys.generate() for _ in range(3))
    async with Sub(security=CurveClient(own, servers[0].public)) as sub:
        sub.subscribe(b"")
        for keys in servers:
            async with Pub(security=CurveServer(keys)) as pub:
                endpoint = await pub.bind("tcp://127.0.0.1:*")
                await sub.connect(endpoint, security=CurveClient(own, keys.public))
                await soon(pub.wait_subscribed())


async def _refuse(handler: Rep) -> None:
    async for _ in handler:
        await handler.send_multipart([b"1.0", b"1", b"400", b"no", b"", b""])


async def test_peers_are_refused_once_the_zap_handler_is_gone() -> None:
    keys = CurveKeys.generate()
    client = CurveClient(CurveKeys.generate(), keys.public)
    async with Rep() as handler:
        await handler.bind(ZAP)
        refusing = asyncio.create_task(_refuse(handler))
        pull = Pull(security=CurveServer(keys))
        await pull.bind("tcp://127.0.0.1:*")
        assert "refused" in await outcome(pull, client)
        refusing.cancel()
    assert "refused" in await outcome(pull, client)
    await pull.close()


async def test_a_zap_handler_of_another_thread_is_asked() -> None:
    keys = CurveKeys.generate()
    stop, ready = threading.Event(), threading.Event()

    async def handle() -> None:
        async with Rep() as handler:
            await handler.bind(ZAP)
            refusing = asyncio.create_task(_refuse(handler))
            ready.set()
            await asyncio.to_thread(stop.wait)
            refusing.cancel()

    thread = threading.Thread(target=lambda: asyncio.run(handle()))
    thread.start()
    await asyncio.to_thread(ready.wait)
    try:
        async with bound(CurveServer(keys)) as pull:
            assert "refused" in await outcome(pull, CurveClient(CurveKeys.generate(), keys.public))
    finally:
        stop.set()
        await asyncio.to_thread(thread.join)


@pytest.mark.parametrize(
    ("options", "is_let_in"),
    [
        ({}, True),
        ({"zap_enforce_domain": True}, True),
        ({"zap_domain": "lab"}, False),
        ({"zap_domain": "lab", "zap_enforce_domain": True}, False),
    ],
)
async def test_a_server_with_a_zap_domain_needs_a_handler(
    options: dict[str, Any], *, is_let_in: bool
) -> None:
    keys = CurveKeys.generate()
    async with bound(CurveServer(keys), **options) as pull:
        result = await outcome(pull, CurveClient(CurveKeys.generate(), keys.public))
        assert ("refused" not in result) is is_let_in


async def test_iterating_over_a_sub_yields_topic_and_data() -> None:
    async with connected(Pub(), Sub()) as (pub, sub):
        sub.subscribe(b"")
        await soon(pub.wait_subscribed())
        await pub.send_multipart([b"topic", b"data"])
        await pub.send(b"one frame")
        messages = aiter(sub)
        topic, data = await soon(anext(messages))
        assert (topic, data) == (b"topic", b"data")
        assert await soon(anext(messages)) == b"one frame"


def test_a_long_ttl_of_the_peer_does_not_replace_our_own_timeout() -> None:
    heartbeat = Heartbeat(interval=1.0, timeout=2.0)
    heartbeat.start(0.0)
    heartbeat.set_peer_ttl(10.0)
    assert heartbeat.poll_ping(1.0)
    assert heartbeat.silence(2.9) is None
    assert heartbeat.silence(3.0) == 3.0


async def test_iterating_over_a_pull_yields_multipart_messages() -> None:
    async with connected(Pull(), Push()) as (pull, push):
        await push.send_multipart([b"a", b"b"])
        assert await soon(anext(aiter(pull))) == [b"a", b"b"]
