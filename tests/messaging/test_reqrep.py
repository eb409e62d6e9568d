"""REQ and REP: lockstep, envelopes, and tasks that share a socket."""

import asyncio
import socket
from typing import Any

import pytest

from covey.errors import MessageTooLarge, MultipartMessage, StateError, WouldBlock
from covey.messaging import Dealer, Rep, Req, Router
from tests.blocking.both import on_asyncio, on_blocking
from tests.messaging.helpers import connected, soon


async def test_a_request_gets_its_reply() -> None:
    async with connected(Rep(), Req()) as (rep, req):
        for number in range(50):
            await req.send(b"%d?" % number)
            assert await soon(rep.recv()) == b"%d?" % number
            await rep.send(b"%d!" % number)
            assert await soon(req.recv()) == b"%d!" % number


async def test_multipart_messages_go_both_ways() -> None:
    async with connected(Rep(), Req()) as (rep, req):
        await req.send_multipart([b"a", b"", b"c"])
        assert await soon(rep.recv_multipart()) == [b"a", b"", b"c"]
        await rep.send_multipart([b"", b"x"])
        with pytest.raises(MultipartMessage):
            await soon(req.recv())
        assert await soon(req.recv_multipart()) == [b"", b"x"]


async def test_the_wrong_order_is_an_error_and_changes_nothing() -> None:
    async with connected(Rep(), Req()) as (rep, req):
        with pytest.raises(StateError):
            await req.recv()
        with pytest.raises(StateError):
            await rep.send(b"unasked")
        await req.send(b"?")
        with pytest.raises(StateError):
            await req.send(b"??")
        assert await soon(rep.recv()) == b"?"
        with pytest.raises(StateError):
            await rep.recv()
        await rep.send(b"!")
        assert await soon(req.recv()) == b"!"


async def test_a_cancelled_recv_leaves_req_waiting_for_its_reply() -> None:
    async with connected(Rep(), Req()) as (rep, req):
        await req.send(b"?")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await req.recv()
        await soon(rep.recv())
        await rep.send(b"!")
        assert await soon(req.recv()) == b"!"


async def test_a_second_receiver_on_rep_loses_no_request() -> None:
    async with connected(Rep(), Req(), Req()) as (rep, one, two):
        tasks = [asyncio.create_task(rep.recv_multipart()) for _ in range(2)]
        await asyncio.sleep(0)
        await one.send(b"one")
        await two.send(b"two")
        results = await soon(asyncio.gather(*tasks, return_exceptions=True))
        assert sum(isinstance(result, StateError) for result in results) == 1
        await rep.send(b"ok")
        assert (await soon(rep.recv_multipart()))[0] in (b"one", b"two")


async def test_batches_respect_the_lockstep() -> None:
    async with connected(Rep(), Req(), Req()) as (rep, one, two):
        await one.send(b"q")
        await two.send(b"q")
        assert await soon(rep.recv_many()) == [b"q"]
        with pytest.raises(StateError):
            await rep.recv_many()
        await rep.send(b"a")
        assert await soon(rep.recv_many()) == [b"q"]
        await rep.send(b"a")
        assert await soon(one.recv_many()) == [b"a"]


async def test_a_dealer_keeps_its_envelope() -> None:
    async with connected(Rep(), Dealer()) as (rep, dealer):
        await dealer.send_multipart([b"id", b"", b"body"])
        assert await soon(rep.recv()) == b"body"
        await rep.send(b"answer")
        assert await soon(dealer.recv_multipart()) == [b"id", b"", b"answer"]


async def test_a_request_without_delimiter_is_skipped_and_counted() -> None:
    async with connected(Rep(), Dealer()) as (rep, dealer):
        await dealer.send(b"no delimiter")
        await dealer.send_multipart([b"", b"good"])
        assert await soon(rep.recv()) == b"good"
        assert rep.statistics().dropped == 1


async def test_a_reply_without_delimiter_ends_the_connection() -> None:
    async with connected(Router(), Req(reconnect_ivl=1)) as (router, req):
        await req.send(b"?")
        who, *_ = await soon(router.recv_multipart())
        events = req.events()
        await router.send_multipart([who, b"no delimiter"])
        event = await soon(events.__anext__())
        assert "empty delimiter frame" in event.reason


async def test_a_reply_to_a_departed_peer_is_counted() -> None:
    async with Rep() as rep:
        where = await rep.bind("tcp://127.0.0.1:*")
        req = Req(linger=0)
        await req.connect(where)
        await req.send(b"?")
        assert await soon(rep.recv()) == b"?"
        events = rep.events()
        await req.close()
        await soon(events.__anext__())
        await rep.send(b"!")
        assert rep.statistics().dropped == 1


class _Full:
    """A connection whose kernel accepts only a few bytes."""

    def __init__(self, sock: Any, room: int) -> None:
        self._sock = sock
        self._room = room

    def send(self, data: bytes) -> int:
        if not self._room:
            raise BlockingIOError
        count, self._room = self._sock.send(data[: self._room]), 0
        return int(count)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sock, name)


@pytest.mark.parametrize("written", [0, 5])
async def test_a_request_is_resent_only_if_none_of_it_was_sent(written: int) -> None:
    async with connected(Rep(), Req(req_relaxed=True, reconnect_ivl=1)) as (rep, req):
        (pipe,) = req._pipes
        link: Any = pipe.link
        link._sock = _Full(link._sock, written)
        await req.send(b"first")
        assert pipe.unsent == 1
        link._lost(None)
        await soon(req.wait_connected())
        assert req.statistics().dropped == (1 if written else 0)
        if written:
            await req.send(b"second")
        question = await soon(rep.recv())
        assert question == (b"second" if written else b"first")
        await rep.send(question)
        assert await soon(req.recv()) == question


@pytest.mark.parametrize(("message", "frames"), [(b"a", [b"a"]), ([b"a", b"b"], [b"a", b"b"])])
@pytest.mark.parametrize("count", [1, 5])
async def test_send_many_gives_each_request_its_envelope(message, frames, count):
    async with connected(Rep(), Req(req_relaxed=count > 1)) as (rep, req):
        assert await req.send_many([message] * count) == count
        for _ in range(count):
            assert await soon(rep.recv_multipart()) == frames
            await rep.send(b"!")
        assert await soon(req.recv()) == b"!"


@pytest.mark.parametrize("correlates", [False, True])
async def test_a_failed_send_leaves_the_earlier_request_outstanding(correlates):
    options = {"req_relaxed": True, "req_correlate": correlates, "sndhwm": 1, "linger": 0}
    async with Req(**options) as req, Rep() as rep:
        await req.connect("inproc://relaxed")
        await req.send(b"first")
        with pytest.raises(WouldBlock):
            req.send_nowait(b"refused")
        assert req.send_many_nowait([b"refused"]) == 0
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(req.send(b"cancelled"), 0.01)
        await rep.bind("inproc://relaxed")
        await rep.send(await soon(rep.recv()))
        assert await soon(req.recv()) == b"first"


async def test_a_request_that_is_too_large_leaves_the_earlier_one_outstanding():
    async with connected(Rep(maxmsgsize=1000), Req(req_relaxed=True, req_correlate=True)) as (rep, req):
        await req.send(b"first")
        with pytest.raises(MessageTooLarge):
            await req.send(bytes(1001))
        await rep.send(await soon(rep.recv()))
        assert await soon(req.recv()) == b"first"


async def _give_up_on_a_request(covey: Any, endpoint: str, error: type[BaseException]) -> None:
    with pytest.raises(error):  # noqa: PT012
        async with covey.Req() as client:
            await client.connect(endpoint)
            await client.send(b"anyone?")
            raise error
    assert client.statistics().dropped == 1


@pytest.mark.parametrize("error", [TimeoutError, asyncio.CancelledError])
@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
def test_a_block_that_fails_does_not_wait_to_send_its_request(run, error) -> None:
    with socket.socket() as absent:
        absent.bind(("127.0.0.1", 0))
        run(_give_up_on_a_request, f"tcp://127.0.0.1:{absent.getsockname()[1]}", error)


async def test_a_block_that_ends_in_order_still_sends_its_request() -> None:
    async with Rep() as server:
        async with Req() as client:
            await client.connect(await server.bind("tcp://127.0.0.1:*"))
            await client.send(b"last")
        assert await soon(server.recv()) == b"last"
