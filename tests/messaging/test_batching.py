"""A message that follows a pause leaves at once, even if the program never waits. Bursts share their writes."""

import asyncio
from collections import deque
from contextlib import AsyncExitStack
from itertools import count
from random import Random

import pytest

import covey
from covey.messaging import batching, pubsub, sending
from covey.transports.stream_sender import StreamSender

LOOPBACK = "tcp://127.0.0.1:*"


class Clock:
    """Stands in for `perf_counter`, so that a busy machine adds no pauses."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now

    def compute(self, seconds: float = 0.05) -> None:
        self.now += seconds


@pytest.fixture
def clock(monkeypatch) -> Clock:
    clock = Clock()
    for module in (batching, pubsub, sending):
        monkeypatch.setattr(module, "perf_counter", clock)
    return clock


@pytest.fixture
def writes(monkeypatch) -> list[int]:
    """The number of messages in each write to a connection."""
    sizes = []
    transmit = StreamSender.transmit

    def counting(link, outbox: deque) -> None:
        if outbox:
            sizes.append(len(outbox))
        transmit(link, outbox)

    monkeypatch.setattr(StreamSender, "transmit", counting)
    return sizes


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


async def connect(stack, sender, *receivers):
    endpoint = await (await stack.enter_async_context(sender)).bind(LOOPBACK)
    for receiver in receivers:
        await (await stack.enter_async_context(receiver)).connect(endpoint)
    await sender.wait_connected(len(receivers))
    return sender


async def push(stack, peers=1, **options):
    return await connect(stack, covey.Push(**options), *(covey.Pull() for _ in range(peers)))


async def pub(stack, peers=1, topic=b"", **options):
    subscribers = [covey.Sub() for _ in range(peers)]
    for subscriber in subscribers:
        subscriber.subscribe(topic)
    publisher = await connect(stack, covey.Pub(**options), *subscribers)
    await publisher.wait_subscribed(b"x", peers)
    return publisher


async def router(stack, peers=1):
    return await connect(stack, covey.Router(), *(covey.Dealer(routing_id=b"%d" % at) for at in range(peers)))


async def radio(stack):
    dish = covey.Dish()
    dish.join("")
    sender = await connect(stack, covey.Radio(), dish)
    await sender.wait_joined()
    return sender


async def server(stack):
    client = covey.Client()
    sender = await connect(stack, covey.Server(), client)
    await client.send(b"")
    number, _ = await sender.recv_from()
    return lambda: sender.send(b"x", routing_id=number)


def calling(make, method, argument):
    async def prepare(stack):
        function = getattr(await make(stack), method)

        async def send():
            result = function(argument)
            if asyncio.iscoroutine(result):
                await result

        return send

    return prepare


SENDERS = {
    "push": calling(push, "send", b"x"),
    "push-multipart": calling(push, "send_multipart", [b"x", b"y"]),
    "push-nowait": calling(push, "send_nowait", b"x"),
    "push-many": calling(push, "send_many", [b"x"]),
    "push-to-three": calling(lambda stack: push(stack, 3), "send", b"x"),
    "dealer": calling(lambda stack: connect(stack, covey.Dealer(), covey.Router()), "send", b"x"),
    "pair": calling(lambda stack: connect(stack, covey.Pair(), covey.Pair()), "send", b"x"),
    "pub": calling(pub, "send", b"x"),
    "pub-multipart": calling(pub, "send_multipart", [b"x", b"y"]),
    "pub-nowait": calling(pub, "send_nowait", b"x"),
    "pub-with-topic": calling(lambda stack: pub(stack, topic=b"x"), "send", b"x"),
    "router": calling(router, "send_multipart", [b"0", b"x"]),
    "router-nowait": calling(router, "send_multipart_nowait", [b"0", b"x"]),
    "radio": calling(radio, "send", b"x"),
    "server": server,
}
each_sender = pytest.mark.parametrize("prepare", SENDERS.values(), ids=SENDERS)


@each_sender
@pytest.mark.parametrize("results", [1, 3])
async def test_the_results_of_a_task_leave_before_the_next_task(stack, clock, writes, prepare, results):
    send = await prepare(stack)
    writes.clear()
    for task in range(1, 6):
        clock.compute()
        for _ in range(results):
            await send()
        assert sum(writes) == task * results


@each_sender
@pytest.mark.parametrize("length", [20, 1500])
async def test_a_message_after_a_pause_takes_the_rest_of_a_burst_with_it(
    stack, clock, writes, prepare, length
):
    send = await prepare(stack)
    writes.clear()
    for _ in range(length):
        await send()
    clock.compute()
    await send()
    assert sum(writes) == length + 1


@pytest.mark.parametrize("name", ["push", "push-multipart", "pub", "pub-with-topic", "router", "radio"])
async def test_a_burst_of_a_program_that_waits_takes_two_writes(stack, clock, writes, name):
    send = await SENDERS[name](stack)
    await send()
    for _ in range(3):
        await asyncio.sleep(0)
        clock.compute()
        writes.clear()
        for _ in range(50):
            await send()
        await asyncio.sleep(0)
        assert writes == [1, 49]


@pytest.mark.parametrize("make", [push, pub])
async def test_a_generator_that_computes_has_each_message_sent(stack, clock, writes, make):
    def results():
        for task in range(5):
            assert sum(writes) == task
            clock.compute()
            yield b"x"

    sender = await make(stack)
    writes.clear()
    assert await sender.send_many(results()) == 5


@pytest.mark.parametrize("options", [{}, {"conflate": True}])
async def test_each_frame_of_a_camera_reaches_every_subscriber(stack, clock, writes, options):
    publisher = await pub(stack, 3, **options)
    writes.clear()
    for frame in range(1, 6):
        clock.compute()
        await publisher.send(b"x")
        assert sum(writes) == 3 * frame


async def test_a_stream_to_many_peers_is_batched_although_each_gets_little(stack, clock, writes):
    sender = await router(stack, 20)
    await sender.send_multipart([b"0", b"x"])
    await asyncio.sleep(0)
    writes.clear()
    for number in range(200):
        clock.compute(0.000_01)
        await sender.send_multipart([b"%d" % (number % 20), b"x"])
    await asyncio.sleep(0)
    assert sum(writes) == 200
    assert len(writes) <= 2 * 20


async def test_a_worker_that_never_waits_completes_its_handshake(stack, clock):
    sink = await stack.enter_async_context(covey.Pull())
    results = await stack.enter_async_context(covey.Push())
    await results.connect(await sink.bind(LOOPBACK))
    async with asyncio.timeout(30):
        for _ in range(500):
            clock.compute()
            await results.send(b"x")
    assert sink.can_receive


async def test_a_sender_that_keeps_yielding_writes_once_per_iteration(stack, clock, writes):
    sender = await push(stack)
    await sender.send(b"x")
    await asyncio.sleep(0)
    writes.clear()
    for _ in range(5):
        for _ in range(60):
            clock.compute(0.000_01)
            await sender.send(b"x")
        await asyncio.sleep(0)
    assert writes == [60] * 5


async def connected_pair(stack, kind):
    """Return a receiver, and functions that send it a body: by waiting, without waiting, and in a list."""
    kinds = {
        "push": (covey.Push, covey.Pull),
        "pub": (covey.Pub, covey.Sub),
        "router": (covey.Router, covey.Dealer),
        "radio": (covey.Radio, covey.Dish),
    }
    sender, receiver = kinds[kind][0](sndhwm=0), kinds[kind][1](rcvhwm=0, routing_id=b"peer")
    await connect(stack, sender, receiver)
    if kind == "pub":
        receiver.subscribe(b"")
        await sender.wait_subscribed()
    elif kind == "radio":
        receiver.join("")
        await sender.wait_joined()
    elif kind == "router":
        return (
            receiver,
            lambda body: sender.send_multipart([b"peer", body]),
            lambda body: sender.send_multipart_nowait([b"peer", body]),
            lambda bodies: sender.send_many([[b"peer", body] for body in bodies]),
        )
    return receiver, sender.send, sender.send_nowait, sender.send_many


each_kind = pytest.mark.parametrize("kind", ["push", "pub", "router", "radio"])


@each_kind
@pytest.mark.parametrize("pauses", [0, 0.01, 0.5])
async def test_messages_keep_the_order_in_which_their_sends_began(stack, clock, kind, pauses):
    receiver, send, send_nowait, send_many = await connected_pair(stack, kind)
    rng, numbers = Random(1), count()

    async def report():
        for _ in range(300):
            if rng.random() < pauses:
                clock.compute()
            choice = rng.random()
            if choice < 0.8:
                await send(b"%d" % next(numbers))
            elif choice < 0.9:
                send_nowait(b"%d" % next(numbers))
            else:
                await send_many([b"%d" % next(numbers) for _ in range(3)])

    await asyncio.gather(*(report() for _ in range(5)))
    total = next(numbers)
    assert [int(await receiver.recv()) for _ in range(total)] == [*range(total)]


@each_kind
async def test_the_streams_of_several_tasks_share_their_writes(stack, clock, writes, kind):
    _, send, _, _ = await connected_pair(stack, kind)

    async def stream():
        for _ in range(2000):
            await send(b"x")

    await asyncio.gather(stream(), stream(), stream())
    assert len(writes) < 100


async def yielding_send(stack, clock, sending):
    """Return a receiver, a way to send to it, and a task that is yielding in the send of `sending`."""
    receiver, send, send_nowait, _ = await connected_pair(stack, "push")

    async def compute_and_send():
        for _ in range(2):
            clock.compute()
            send_nowait(b"before")
        await sending(send)

    task = asyncio.create_task(compute_and_send())
    await asyncio.sleep(0)
    assert not task.done()
    assert [receiver.can_receive, task.cancelling()] == [False, 0]
    return receiver, send_nowait, task


async def test_a_later_send_does_not_queue_the_message_of_a_cancelled_one(stack, clock):
    receiver, send_nowait, task = await yielding_send(stack, clock, lambda send: send(b"cancelled"))
    task.cancel()
    send_nowait(b"later")
    await asyncio.wait([task])
    assert task.cancelled()
    assert [await receiver.recv() for _ in range(3)] == [b"before", b"before", b"later"]


async def test_a_send_whose_message_is_queued_returns_and_its_task_is_cancelled_afterwards(stack, clock):
    returned = []

    async def sending(send):
        returned.append(await send(b"first"))
        await asyncio.Event().wait()

    receiver, send_nowait, task = await yielding_send(stack, clock, sending)
    send_nowait(b"later")
    task.cancel()
    await asyncio.wait([task])
    assert (returned, task.cancelled()) == ([None], True)
    assert [await receiver.recv() for _ in range(4)][2:] == [b"first", b"later"]


@each_kind
async def test_tasks_that_send_in_turn_can_be_cancelled_and_know_what_they_have_sent(stack, clock, kind):
    receiver, send, send_nowait, _ = await connected_pair(stack, kind)
    sent = []

    async def stream(name):
        for number in range(1000):
            clock.compute()
            await send(b"%d %d" % (name, number))
            sent.append(b"%d %d" % (name, number))

    tasks = [asyncio.create_task(stream(name)) for name in range(4)]
    for task in tasks:
        await asyncio.sleep(0)
        send_nowait(b"other")
        task.cancel()
    await asyncio.wait(tasks)
    assert all(task.cancelled() for task in tasks)
    await send(b"end")
    received = []
    while (body := await receiver.recv()) != b"end":
        received.append(body)
    assert sorted(received) == sorted([*sent, *[b"other"] * 4])


@pytest.mark.parametrize("is_computing", [False, True])
async def test_a_task_that_keeps_sending_next_to_others_is_cancelled(stack, clock, is_computing):
    _, send, send_nowait, _ = await connected_pair(stack, "push")
    loop = asyncio.get_running_loop()

    def send_and_cancel():
        send_nowait(b"other")
        if not (is_computing or task.cancelling()):
            task.cancel()

    async def stream():
        for _ in range(2):
            clock.compute()
            send_nowait(b"before")
        if is_computing:
            task.cancel()  # The handler of Ctrl-C does this in the middle of the task's step.
        for _ in range(20):
            loop.call_soon(send_and_cancel)
            await send(b"own")
            for _ in range(2):
                clock.compute()
                send_nowait(b"before")

    task = asyncio.create_task(stream())
    await asyncio.wait([task])
    assert task.cancelled()
