"""Proxies: forwarding in both directions, capture, pausing, counters, and stopping without loss."""

import asyncio
from contextlib import asynccontextmanager, suppress
from random import Random
from struct import unpack

import pytest

from covey.errors import NoRoute, StateError, UsageError
from covey.messaging import Dealer, Pair, Pull, Push, Rep, Req, Router, Sub, XPub, XSub
from covey.messaging.forwarding import End
from covey.messaging.proxy import Proxy, proxy
from covey.messaging.pubsub import Pub
from tests.messaging.helpers import soon


async def join(peer, socket):
    """Connect a peer to one of the proxy's sockets."""
    count = socket.connected_count()
    await peer.connect(await socket.bind(f"inproc://{id(peer)}"))
    await soon(socket.wait_connected(count + 1))


async def idle():
    """Let the event loop pass on whatever can move between `inproc://` sockets."""
    for _ in range(20):
        await asyncio.sleep(0)


def numbered(count):
    return [[b"topic", b"%d" % number] for number in range(count)]


@asynccontextmanager
async def forwarding(*sockets):
    """Run a proxy, and cancel it at the end of the block."""
    running = Proxy(*sockets)
    task = asyncio.create_task(running.run())
    try:
        yield running
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def test_requests_and_replies_pass_through_a_broker() -> None:
    async with Router() as front, Dealer() as back, Rep() as rep, Req() as req:
        await req.connect(await front.bind("inproc://front"))
        await rep.connect(await back.bind("inproc://back"))
        task = asyncio.create_task(proxy(front, back))
        for number in range(20):
            await req.send(b"%d" % number)
            assert await soon(rep.recv()) == b"%d" % number
            await rep.send(b"ok")
            assert await soon(req.recv()) == b"ok"
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_subscriptions_pass_a_forwarder() -> None:
    async with XSub() as front, XPub() as back, Pub() as pub, Sub() as sub:
        await front.connect(await pub.bind("inproc://pub"))
        await sub.connect(await back.bind("inproc://out"))
        running = Proxy(front, back)
        task = asyncio.create_task(running.run())
        sub.subscribe(b"t")
        await soon(pub.wait_subscribed(b"t"))
        await pub.send(b"topic")
        assert await soon(sub.recv()) == b"topic"
        running.stop()
        await soon(task)


async def test_a_proxy_is_steered_captured_and_counted() -> None:
    async with (
        Pull() as front,
        Push() as back,
        Push() as source,
        Pull() as sink,
        Pair() as control,
        Pair() as hand,
        Push() as capture,
        Pull() as seen,
    ):
        await source.connect(await front.bind("inproc://in"))
        await sink.connect(await back.bind("inproc://through"))
        await hand.connect(await control.bind("inproc://control"))
        await seen.connect(await capture.bind("inproc://seen"))
        task = asyncio.create_task(proxy(front, back, capture, control))
        await source.send_multipart([b"a", b"bc"])
        assert await soon(sink.recv_multipart()) == [b"a", b"bc"]
        assert await soon(seen.recv_multipart()) == [b"a", b"bc"]
        await hand.send(b"STATISTICS")
        numbers = [unpack("=Q", frame)[0] for frame in await soon(hand.recv_multipart())]
        assert numbers == [2, 3, 0, 0, 0, 0, 2, 3]
        await hand.send(b"nonsense")
        await hand.send(b"TERMINATE")
        await soon(task)


async def test_a_paused_proxy_keeps_messages_waiting() -> None:
    async with Pull() as front, Push() as back, Push() as source, Pull() as sink:
        await source.connect(await front.bind("inproc://in"))
        await sink.connect(await back.bind("inproc://out"))
        running = Proxy(front, back)
        running.pause()
        task = asyncio.create_task(running.run())
        await source.send(b"x")
        for _ in range(5):
            await asyncio.sleep(0)
        assert running.statistics().frontend_received == (0, 0)
        running.resume()
        assert await soon(sink.recv()) == b"x"
        running.stop()
        await soon(task)


async def test_a_pause_also_holds_the_message_that_the_proxy_was_waiting_for() -> None:
    async with Pull() as front, Push() as back, Push() as source, Pull() as sink:
        await join(source, front)
        await join(sink, back)
        async with forwarding(front, back) as running:
            await idle()
            running.pause()
            await source.send(b"x")
            await idle()
            assert not sink.can_receive
            running.resume()
            assert await soon(sink.recv()) == b"x"


@pytest.mark.parametrize("peer_info", [False, True])
@pytest.mark.parametrize("room", [0, 7])
async def test_a_cancelled_proxy_leaves_in_the_source_what_it_could_not_forward(room, peer_info) -> None:
    async with Pull(peer_info=peer_info) as front, Push(sndhwm=5) as back, Push() as source:
        await join(source, front)
        sink = Pull(rcvhwm=2)
        if room:
            await join(sink, back)
        await source.send_many(numbered(20))
        async with forwarding(front, back) as running:
            await idle()
        forwarded = running.statistics().backend_sent[0] // 2
        assert forwarded == room
        async with sink:
            arrived = [await soon(sink.recv_multipart()) for _ in range(forwarded)]
        left = [await soon(front.recv_multipart()) for _ in range(20 - forwarded)]
        assert arrived + left == numbered(20)
        assert running.statistics().lost == 0


@pytest.mark.parametrize("seed", range(6))
async def test_restarted_proxies_deliver_everything_once_and_in_order(seed) -> None:
    random = Random(seed)
    messages = [
        [
            b"sink",
            *(random.randbytes(random.choice([0, 9, 300, 20_000])) for _ in range(random.randint(1, 3))),
        ]
        for _ in range(150)
    ]
    marks = {"sndhwm": random.choice([1, 10, 1000]), "sndhwm_bytes": 50_000}
    back, sink = [
        (Push(**marks), Pull(rcvhwm=3)),
        (Router(router_mandatory=True, **marks), Dealer(routing_id=b"sink", rcvhwm=3)),
        (Pub(xpub_nodrop=True, **marks), Sub(rcvhwm=3)),
    ][seed % 3]
    async with Pull() as front, Push() as source, back, sink:
        await join(source, front)
        await join(sink, back)
        if isinstance(sink, Sub):
            sink.subscribe(b"sink")
            await soon(back.wait_subscribed(b"sink"))
        await source.send_many(messages)
        arrived = []
        while len(arrived) < len(messages):
            async with forwarding(front, back):
                count = min(random.randint(1, 30), len(messages) - len(arrived))
                arrived += [await soon(sink.recv_multipart()) for _ in range(count)]
        assert arrived == [message[1:] if isinstance(back, Router) else message for message in messages]


@pytest.mark.parametrize("kind", [Router, Rep])
async def test_one_socket_may_be_both_ends(kind) -> None:
    requests = [[b"", *message] for message in numbered(5)]
    async with kind() as echo, Dealer() as client:
        await join(client, echo)
        await client.send_many(requests)
        async with forwarding(echo, echo):
            assert [await soon(client.recv_multipart()) for _ in requests] == requests


async def test_a_batch_is_dealt_round_robin() -> None:
    async with Pull() as front, Push() as back, Push() as source, Pull() as first, Pull() as second:
        await join(source, front)
        await join(first, back)
        await join(second, back)
        await source.send_many(numbered(100))
        async with forwarding(front, back):
            assert [await soon(first.recv_multipart()) for _ in range(50)] == numbered(100)[::2]
            assert [await soon(second.recv_multipart()) for _ in range(50)] == numbered(100)[1::2]


async def test_a_new_worker_gets_what_a_full_one_has_no_room_for() -> None:
    async with Pull() as front, Push(sndhwm=5, linger=0) as back, Push() as source, Pull(rcvhwm=2) as stuck:
        await join(source, front)
        await join(stuck, back)
        await source.send_many(numbered(20))
        async with forwarding(front, back), Pull() as fresh:
            await idle()
            await join(fresh, back)
            assert [await soon(fresh.recv_multipart()) for _ in range(13)] == numbered(20)[7:]


async def test_a_backlog_does_not_hold_up_the_other_direction() -> None:
    unlimited = {"sndhwm": 0, "rcvhwm": 0}
    async with (
        Pair(**unlimited) as front,
        Pair(**unlimited) as back,
        Pair(**unlimited) as left,
        Pair(**unlimited) as right,
    ):
        await join(left, front)
        await join(right, back)
        await left.send_many([b"x"] * 20_000)
        await right.send(b"reply")
        await idle()
        async with forwarding(front, back) as running:
            assert await soon(left.recv()) == b"reply"
            assert running.statistics().backend_sent[0] < 20_000


async def test_a_backlog_does_not_overrun_a_subscriber_in_the_same_loop() -> None:
    async with Pull() as front, Pub(sndhwm=10) as back, Push() as source, Sub(rcvhwm=10) as sink:
        await join(source, front)
        await join(sink, back)
        sink.subscribe()
        await soon(back.wait_subscribed())
        await source.send_many(numbered(500))
        async with forwarding(front, back), asyncio.timeout(30):
            assert [await sink.recv_multipart() for _ in range(500)] == numbered(500)


async def test_no_message_overtakes_its_copy() -> None:
    async with (
        Pull() as front,
        Push() as back,
        Push() as source,
        Pull() as sink,
        Push(sndhwm=3) as capture,
        Pull(rcvhwm=1) as seen,
    ):
        await join(source, front)
        await join(sink, back)
        await join(seen, capture)
        await source.send_many(numbered(20))
        async with forwarding(front, back, capture) as running:
            await idle()
            assert running.statistics().backend_sent[0] == 2 * 4
            assert [await soon(seen.recv_multipart()) for _ in range(20)] == numbered(20)
            assert [await soon(sink.recv_multipart()) for _ in range(20)] == numbered(20)


async def test_a_restarted_proxy_copies_no_message_twice() -> None:
    async with (
        Pull() as front,
        Push(sndhwm=10) as back,
        Push() as source,
        Pull(rcvhwm=3) as sink,
        Push() as capture,
        Pull() as seen,
    ):
        await join(source, front)
        await join(sink, back)
        await join(seen, capture)
        await source.send_many(numbered(40))
        async with forwarding(front, back, capture):
            await idle()
        async with forwarding(front, back, capture):
            assert [await soon(sink.recv_multipart()) for _ in range(40)] == numbered(40)
        assert [await soon(seen.recv_multipart()) for _ in range(40)] == numbered(40)


@pytest.mark.parametrize("burst", [1, 15, 16, 300])
async def test_each_subscriber_gets_its_topics_in_batches_of_any_length(burst) -> None:
    messages = [[b"a" if number % 7 < 5 else b"b", b"%d" % number] for number in range(600)]
    async with Pull() as front, Pub() as back, Push() as source, Sub() as some, Sub() as every:
        await join(source, front)
        for sink, topic in (some, b"a"), (every, b""):
            await join(sink, back)
            sink.subscribe(topic)
        await soon(back.wait_subscribed(b"a", 2))
        async with forwarding(front, back):
            for first in range(0, len(messages), burst):
                part = messages[first : first + burst]
                await source.send_many(part)
                assert [await soon(every.recv_multipart()) for _ in part] == part
        wanted = [message for message in messages if message[0] == b"a"]
        assert [await soon(some.recv_multipart()) for _ in wanted] == wanted


async def test_a_rejected_message_is_counted_and_a_restart_gets_past_it() -> None:
    async with (
        Pull() as front,
        Router(router_mandatory=True) as back,
        Push() as source,
        Dealer(routing_id=b"here") as sink,
    ):
        await join(source, front)
        await join(sink, back)
        await source.send_many([[b"here", b"1"], [b"gone", b"2"], [b"here", b"3"]])
        running = Proxy(front, back)
        with pytest.raises(NoRoute):
            await soon(running.run())
        assert running.statistics().lost == 1
        async with forwarding(front, back):
            assert [await soon(sink.recv()) for _ in range(2)] == [b"1", b"3"]


async def test_a_stray_frame_from_a_worker_does_not_end_a_broker() -> None:
    async with Router() as front, Dealer() as back, Dealer(routing_id=b"c") as client, Dealer() as worker:
        await join(client, front)
        await join(worker, back)
        async with forwarding(front, back):
            await worker.send_many([b"ready", [b"c", b"reply"]])
            assert await soon(client.recv()) == b"reply"
        assert front.statistics().dropped == 1


@pytest.mark.parametrize("closed", [0, 1], ids=["source", "target"])
async def test_closing_a_socket_ends_the_proxy(closed) -> None:
    async with Pull() as front, Push() as back:
        await front.bind("inproc://in")
        task = asyncio.create_task(proxy(front, back))
        await idle()
        await (front, back)[closed].close()
        await soon(task)


async def test_a_relaxed_req_may_be_the_target() -> None:
    async with Pull() as front, Req(req_relaxed=True) as back, Push() as source, Rep() as server:
        await join(source, front)
        await source.send_many(numbered(3))
        async with forwarding(front, back):
            await idle()
            await join(server, back)
            for message in numbered(3):
                assert await soon(server.recv_multipart()) == message
                await server.send(b"ignored")


@pytest.mark.parametrize("kind", [Req, Rep])
async def test_a_target_that_may_send_only_once_raises_at_the_second_message(kind) -> None:
    async with Pull() as front, kind() as back, Push() as source, (Rep if kind is Req else Req)() as peer:
        await join(source, front)
        await join(peer, back)
        if kind is Rep:
            await peer.send(b"request")
            await soon(back.recv())
        task = asyncio.create_task(proxy(front, back))
        await source.send(b"first")
        assert await soon(peer.recv()) == b"first"
        await source.send(b"second")
        with pytest.raises(StateError):
            await soon(task)


async def test_a_proxy_refuses_sockets_that_it_cannot_use() -> None:
    async with Rep() as rep, Router() as front, Dealer() as back, Pull() as capture:
        with pytest.raises(UsageError, match="ROUTER in place of a REP"):
            await soon(proxy(rep, back))
        with pytest.raises(UsageError, match="cannot send the proxy's copies"):
            await soon(proxy(front, back, capture))


async def test_a_proxy_refuses_two_sockets_that_only_receive() -> None:
    async with Pull() as front, Sub() as back:
        with pytest.raises(UsageError, match="cannot exchange messages"):
            await soon(proxy(front, back))


@pytest.fixture
def attempts(monkeypatch):
    """The number of messages in each attempt of a proxy to send."""
    lengths = []
    send = End.send

    def counting(end, messages):
        lengths.append(len(messages))
        return send(end, messages)

    monkeypatch.setattr(End, "send", counting)
    return lengths


async def test_a_proxy_makes_no_attempts_while_the_peer_of_a_mandatory_router_is_full(attempts) -> None:
    async with (
        Pull() as front,
        Router(router_mandatory=True, sndhwm=2, linger=0) as back,
        Push() as source,
        Dealer(routing_id=b"topic", rcvhwm=2) as worker,
    ):
        await join(source, front)
        await join(worker, back)
        await source.send_many(numbered(20))
        async with forwarding(front, back):
            await idle()
            attempts.clear()
            await idle()
            assert not attempts
            assert [int(await soon(worker.recv())) for _ in range(20)] == [*range(20)]


async def test_a_proxy_makes_no_attempts_while_its_req_has_no_peer(attempts) -> None:
    async with Pull() as front, Req() as back, Push() as source, Rep() as server:
        await join(source, front)
        await source.send(b"request")
        async with forwarding(front, back):
            await idle()
            assert not attempts
            await join(server, back)
            assert await soon(server.recv()) == b"request"
