"""What is still delivered after `disconnect`, `unbind`, `close`, or a closing frame of a STREAM."""

import asyncio
import socket

import pytest

from covey.errors import WouldBlock
from covey.messaging import Dealer, Pull, Push, Router, Stream
from tests.marks import not_on_windows
from tests.messaging.helpers import connected, soon
from tests.ports import free_port
from tests.waiting import until

MANY = 2000
BODY = bytes(20_000)


@pytest.mark.parametrize("is_late", [False, True])
async def test_disconnecting_delivers_queued_messages(*, is_late: bool) -> None:
    endpoint = f"tcp://127.0.0.1:{free_port()}"
    async with Pull(rcvhwm=0) as pull, Push(sndhwm=0, reconnect_ivl=10) as push:
        if not is_late:
            await pull.bind(endpoint)
        await push.connect(endpoint)
        for _ in range(MANY):
            push.send_nowait(BODY)
        await push.disconnect(endpoint)
        with pytest.raises(WouldBlock):
            push.send_nowait(b"to nobody")
        if is_late:
            await pull.bind(endpoint)
        for _ in range(MANY):
            assert len(await soon(pull.recv())) == len(BODY)
        assert push.statistics().dropped == 0


async def test_disconnecting_without_linger_counts_dropped_messages() -> None:
    async with Push(linger=0) as push:
        await push.connect("tcp://127.0.0.1:9")
        await push.send(b"x")
        await push.disconnect("tcp://127.0.0.1:9")
        assert push.statistics().dropped == 1


async def test_disconnecting_gives_up_after_linger() -> None:
    async with Push(linger=50) as push:
        await push.connect("tcp://127.0.0.1:9")
        await push.send(b"x")
        await push.disconnect("tcp://127.0.0.1:9")
        await until(lambda: push.statistics().dropped)


@not_on_windows("Windows does not say at once that nobody listens")
async def test_closing_waits_for_disconnecting_pipes() -> None:
    port = free_port()
    async with Pull() as pull:
        push = Push(reconnect_ivl=10)
        await push.connect(f"tcp://127.0.0.1:{port}")
        await push.send(b"x")
        await push.disconnect(f"tcp://127.0.0.1:{port}")
        closing = asyncio.create_task(push.close())
        await pull.bind(f"tcp://127.0.0.1:{port}")
        assert await soon(pull.recv()) == b"x"
        assert await soon(closing) == 0


@pytest.mark.parametrize("name", ["tcp://127.0.0.1:{port}", "tcp://*:{port}"])
async def test_unbinding_closes_accepted_connections(name: str) -> None:
    port = free_port()
    async with Push() as push, Pull() as pull:
        await push.bind(name.format(port=port))
        await pull.connect(f"tcp://127.0.0.1:{port}")
        await soon(push.wait_connected())
        await push.send(BODY)
        await push.unbind(name.format(port=port))
        assert await soon(pull.recv()) == BODY
        assert push.connected_count() == 0


async def test_a_worker_that_leaves_while_work_arrives_delivers_its_results() -> None:
    async with Router(rcvhwm=0) as boss:
        worker = Dealer(routing_id=b"worker", rcvhwm=10)
        await worker.connect(await boss.bind("tcp://127.0.0.1:*"))
        await soon(boss.wait_connected())

        async def hand_out() -> None:
            while True:
                for _ in range(50):
                    await boss.send_multipart([b"worker", bytes(1000)])
                await asyncio.sleep(0)

        work = asyncio.create_task(hand_out())
        await soon(worker.recv())
        for _ in range(50):
            await worker.send(bytes(100_000))
        assert await soon(worker.close()) == 0
        for _ in range(50):
            assert len((await soon(boss.recv_multipart()))[1]) == 100_000
        work.cancel()


@pytest.mark.parametrize("linger", [-1, 0])
async def test_a_closing_frame_follows_the_whole_response(linger: int) -> None:
    response = bytes(5_000_000)
    async with Stream(linger=linger) as web:
        port = int((await web.bind("tcp://127.0.0.1:*")).rpartition(":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /")
        while not (message := await soon(web.recv_multipart()))[1]:
            pass
        await web.send_multipart([message[0], response])
        await web.send_multipart([message[0], b""])
        assert len(await soon(reader.read())) == len(response)
        writer.close()


async def test_a_stream_can_send_to_a_named_connection_immediately() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with Stream(connect_routing_id=b"web", linger=0) as web:
            await web.connect(f"tcp://127.0.0.1:{server.getsockname()[1]}")
            await web.send_multipart([b"web", b"GET /"])
            peer, _ = await asyncio.to_thread(server.accept)
            assert await asyncio.to_thread(peer.recv, 100) == b"GET /"
            peer.close()


async def test_messages_received_before_disconnecting_are_kept() -> None:
    async with connected(Push(), Pull()) as (push, pull):
        await push.send(b"x")
        await until(lambda: pull.statistics().messages_received)
        await pull.disconnect(next(iter(push._endpoints.bindings)))
        assert await soon(pull.recv()) == b"x"
