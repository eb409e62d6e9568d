"""Sending messages in a batch has the same effect as sending them one by one."""

import pytest

from covey.errors import NotSupportedByType
from covey.messaging import (
    Channel,
    Client,
    Dealer,
    Gather,
    Pair,
    Pub,
    Pull,
    Push,
    Rep,
    Req,
    Scatter,
    Server,
    Sub,
)
from tests.messaging.helpers import connected, delay_until_next_iteration, soon


@pytest.mark.parametrize("size", [1, 20_000])
@pytest.mark.parametrize(
    ("sender_type", "receiver_type"), [(Push, Pull), (Dealer, Dealer), (Pair, Pair), (Req, Rep)]
)
async def test_frames_may_be_changed_once_their_batch_is_queued(sender_type, receiver_type, size):
    async with sender_type(linger=0) as sender, receiver_type(linger=0) as receiver:
        await sender.connect("inproc://batch")
        frames = [b"head", bytes(size)]
        assert sender.send_many_nowait([frames]) == 1
        frames[0] = b"changed"
        await receiver.bind("inproc://batch")
        assert await soon(receiver.recv_multipart()) == [b"head", bytes(size)]


async def test_a_buffer_may_be_changed_once_its_batch_is_queued():
    async with Push(linger=0) as push, Pull() as pull:
        await push.connect("inproc://batch")
        buffer = bytearray(b"body")
        assert push.send_many_nowait([[b"head", buffer], buffer]) == 2
        buffer[:] = b"changed"
        await pull.bind("inproc://batch")
        assert await soon(pull.recv_multipart()) == [b"head", b"body"]
        assert await soon(pull.recv()) == b"body"


@pytest.mark.parametrize("kind", [Push, Req, Scatter])
@pytest.mark.parametrize("invalid", ["text", ["text"], None])
async def test_nothing_is_queued_from_a_batch_with_an_invalid_message(kind, invalid):
    async with kind(linger=0) as sender:
        await sender.connect("inproc://batch")
        with pytest.raises(TypeError):
            sender.send_many_nowait([b"valid", invalid])
        (pipe,) = sender._pipes
        assert not pipe.outbox


@pytest.mark.parametrize("peers", [1, 2])
@pytest.mark.parametrize(
    ("kind", "invalid", "error"), [(Push, None, TypeError), (Scatter, [b"a", b"b"], NotSupportedByType)]
)
async def test_only_the_messages_that_fit_are_checked(kind, invalid, error, peers):
    async with kind(sndhwm=3, linger=0) as sender:
        for number in range(peers):
            await sender.connect(f"inproc://batch{number}")
        with pytest.raises(error):
            sender.send_many_nowait([b"valid", invalid])
        assert sender.send_many_nowait([b"valid"] * 10 + [invalid]) == 3 * peers


@pytest.mark.parametrize("peers", [0, 1, 2])
async def test_a_batch_is_not_read_far_beyond_what_fits(peers):
    async with Push(sndhwm=3, linger=0) as push:
        for number in range(peers):
            await push.connect(f"inproc://batch{number}")
        messages = [[b"head", b"body"]] * (3 * peers + 1) + [None]
        assert push.send_many_nowait(messages) == 3 * peers
        assert push.send_many_nowait(messages[-2:]) == 0


async def test_a_batch_fits_into_several_unlimited_queues():
    async with Push(sndhwm=0, linger=0) as push:
        await push.connect("inproc://batch1")
        await push.connect("inproc://batch2")
        assert push.send_many_nowait([b"1", b"2", b"3"]) == 3


def reusing_a_list():
    frames = [b"topic", b""]
    for body in (b"1", b"2", b"3"):
        frames[1] = body
        yield frames


def reusing_a_buffer():
    buffer = bytearray()
    for body in (b"1", b"2", b"3"):
        buffer[:] = body
        yield buffer


@pytest.mark.parametrize("generate", [reusing_a_list, reusing_a_buffer])
@pytest.mark.parametrize(("sender_type", "receiver_type"), [(Push, Pull), (Pub, Sub)])
async def test_a_generator_may_reuse_what_it_yields(sender_type, receiver_type, generate):
    async with connected(sender_type(), receiver_type()) as (sender, receiver):
        if sender_type is Pub:
            receiver.subscribe(b"")
            await soon(sender.wait_subscribed())
        assert await sender.send_many(generate()) == 3
        received = [await soon(receiver.recv_multipart()) for _ in range(3)]
        assert [frames[-1] for frames in received] == [b"1", b"2", b"3"]


@pytest.mark.parametrize(
    ("sender_type", "receiver_type"),
    [(Push, Pull), (Dealer, Dealer), (Pair, Pair), (Scatter, Gather), (Client, Server), (Channel, Channel)],
)
async def test_a_generator_keeps_the_messages_that_do_not_fit(sender_type, receiver_type):
    async def receive():
        if receiver_type is Server:
            _, body = await soon(receiver.recv_from())
            return body
        return await soon(receiver.recv())

    messages = reusing_a_buffer()
    async with sender_type(sndhwm=2, linger=0) as sender, receiver_type(linger=0) as receiver:
        assert sender.send_many_nowait(messages) == 0
        await sender.connect("inproc://batch")
        assert sender.send_many_nowait(messages) == 2
        assert sender.send_many_nowait(messages) == 0
        await receiver.bind("inproc://batch")
        assert [await receive() for _ in range(2)] == [b"1", b"2"]
        assert sender.send_many_nowait(messages) == 1
        assert await receive() == b"3"


async def test_a_generator_keeps_its_next_request_until_the_reply_is_received():
    requests = reusing_a_list()
    async with connected(Req(), Rep()) as (req, rep):
        for body in (b"1", b"2", b"3"):
            assert req.send_many_nowait(requests) == 1
            assert req.send_many_nowait(requests) == 0
            assert await soon(rep.recv_multipart()) == [b"topic", body]
            await rep.send(b"reply")
            await soon(req.recv())


async def test_an_iterator_loses_only_its_invalid_message():
    messages = iter([b"1", None, b"2"])
    async with connected(Push(), Pull()) as (push, pull):
        with pytest.raises(TypeError):
            push.send_many_nowait(messages)
        assert push.send_many_nowait(messages) == 1
        assert [await soon(pull.recv()) for _ in range(2)] == [b"1", b"2"]


async def test_the_messages_of_an_iterator_share_a_write():
    async with connected(Push(), Pull()) as (push, _):
        (pipe,) = push._pipes
        delay_until_next_iteration(push)
        assert push.send_many_nowait(iter([b"1", b"2", b"3"])) == 3
        assert len(pipe.outbox) == 3


@pytest.mark.parametrize("count", [2, 1100])
@pytest.mark.parametrize("frames", [[b"body"], [b"head", b"body"]])
@pytest.mark.parametrize(("sender_type", "receiver_type"), [(Push, Pull), (Pub, Sub)])
async def test_a_list_is_sent_up_to_its_invalid_message(sender_type, receiver_type, frames, count):
    async with connected(sender_type(sndhwm=0), receiver_type()) as (sender, receiver):
        if sender_type is Pub:
            receiver.subscribe(b"")
            await soon(sender.wait_subscribed())
        with pytest.raises(TypeError):
            await sender.send_many([frames] * count + [None, frames])
        await sender.send(b"end")
        received = [await soon(receiver.recv_multipart()) for _ in range(count + 1)]
        assert received == [frames] * count + [[b"end"]]


@pytest.mark.parametrize("sndhwm", [2, 1000])
async def test_conflate_keeps_only_the_newest_message_of_a_batch(sndhwm):
    async with Push(conflate=True, sndhwm=sndhwm, linger=0) as push, Pull() as pull:
        await push.connect("inproc://batch")
        assert push.send_many_nowait([b"1", b"2", b"3"]) == 3
        assert push.send_many_nowait([]) == 0
        await pull.bind("inproc://batch")
        assert await soon(pull.recv()) == b"3"


@pytest.mark.parametrize("tail", [[], [None]])
@pytest.mark.parametrize("peers", [1, 2])
async def test_a_batch_continues_while_flushing_makes_room(peers, tail):
    async with Push(sndhwm=10, linger=0) as push, Pull() as first, Pull() as second:
        pulls = (first, second)[:peers]
        for number, pull in enumerate(pulls):
            await pull.bind(f"inproc://room{number}")
            await push.connect(f"inproc://room{number}")
        await push.send_many([b"ready"] * peers)
        for pull in pulls:
            assert await pull.recv() == b"ready"
        sent = push.send_many_nowait([b"x"] * 200 + tail)
        # An invalid message ends the batch at the start of its slice, so that the count is not lost.
        assert sent >= (180 if tail else 200)
