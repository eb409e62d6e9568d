"""CLIENT, SERVER, SCATTER, GATHER, PEER, CHANNEL and STREAM."""

import asyncio

import pytest

from covey.errors import NoRoute, NotSupportedByType
from covey.messaging import Channel, Client, Dealer, Gather, Peer, Scatter, Server, Stream
from tests.messaging.helpers import connected, soon


@pytest.mark.parametrize("endpoint", ["tcp://127.0.0.1:*", "inproc://newer"])
async def test_a_server_answers_each_client_by_its_routing_id(endpoint: str) -> None:
    async with connected(Server(), Client(), Client(), endpoint=endpoint) as (server, one, two):
        await one.send(b"1?")
        await two.send(b"2?")
        for _ in range(2):
            who, question = await soon(server.recv_from())
            assert who != 0
            await server.send(question.replace(b"?", b"!"), routing_id=who)
        assert await soon(one.recv()) == b"1!"
        assert await soon(two.recv()) == b"2!"


async def test_a_server_cannot_send_to_an_unknown_client() -> None:
    async with Server() as server:
        with pytest.raises(NoRoute):
            await server.send(b"x", routing_id=7)


async def test_scatter_distributes_and_gather_collects() -> None:
    async with connected(Gather(), Scatter(), Scatter()) as (gather, one, two):
        await one.send(b"1")
        await two.send(b"2")
        assert {await soon(gather.recv()), await soon(gather.recv())} == {b"1", b"2"}


async def test_sending_to_a_peer_works_right_after_connect_peer() -> None:
    async with Peer() as one, Peer() as two:
        where = await one.bind("tcp://127.0.0.1:*")
        number = await two.connect_peer(where)
        await two.send(b"hello", routing_id=number)
        who, data = await soon(one.recv_from())
        assert data == b"hello"
        await one.send(b"back", routing_id=who)
        assert await soon(two.recv_from()) == (number, b"back")


async def test_a_channel_connects_two_sockets() -> None:
    async with connected(Channel(), Channel()) as (one, two):
        await one.send(b"ping")
        assert await soon(two.recv()) == b"ping"


@pytest.mark.parametrize("kind", [Client, Scatter, Channel])
async def test_multipart_messages_are_refused(kind: type[Client | Scatter | Channel]) -> None:
    async with kind() as socket:
        with pytest.raises(NotSupportedByType):
            await socket.send_multipart([b"a", b"b"])
        with pytest.raises(NotSupportedByType):
            await socket.send_many([[b"a", b"b"]])
        with pytest.raises(NotSupportedByType):
            await socket.send_many(iter([(b"a", b"b")]))
        with pytest.raises(NotSupportedByType):
            socket.send_multipart_nowait([b"a", b"b"])
        with pytest.raises(NotSupportedByType):
            await socket.send_multipart([])


async def test_multipart_messages_from_a_peer_are_dropped_and_counted() -> None:
    class Liar(Dealer):
        socket_type = "CLIENT"
        peer_types = frozenset(("SERVER",))

    async with connected(Server(), Liar()) as (server, liar):
        await liar.send_multipart([b"a", b"b"])
        await liar.send(b"fine")
        assert (await soon(server.recv_from()))[1] == b"fine"
        assert server.statistics().dropped == 1


async def test_stream_speaks_to_plain_tcp_as_server() -> None:
    async with Stream() as stream:
        where = await stream.bind("tcp://127.0.0.1:*")
        port = int(where.rpartition(":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        who, empty = await soon(stream.recv_multipart())
        assert empty == b""
        writer.write(b"GET /")
        assert await soon(stream.recv_multipart()) == [who, b"GET /"]
        await stream.send_multipart([who, b"answer"])
        assert await soon(reader.readexactly(6)) == b"answer"
        await stream.send_multipart([who, b""])
        assert await soon(reader.read()) == b""
        assert await soon(stream.recv_multipart()) == [who, b""]
        with pytest.raises(NoRoute):
            await stream.send_multipart([who, b"late"])
        writer.close()


async def test_stream_speaks_to_plain_tcp_as_client() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readexactly(4) * 2)
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with Stream(connect_routing_id=b"web", reconnect_ivl=-1, linger=0) as stream:
        await stream.connect(f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        assert await soon(stream.recv_multipart()) == [b"web", b""]
        await stream.send_multipart([b"web", b"ping"])
        assert await soon(stream.recv_multipart()) == [b"web", b"pingping"]
        assert await soon(stream.recv_multipart()) == [b"web", b""]
    server.close()


async def test_a_server_that_sends_continuously_yields_to_other_tasks() -> None:
    async with connected(Server(sndhwm=0), Client()) as (server, client):
        await client.send(b"here")
        number, _ = await soon(server.recv_from())
        has_yielded = asyncio.Event()
        asyncio.get_running_loop().call_soon(has_yielded.set)
        for _ in range(256):
            await server.send(b"x", routing_id=number)
        assert has_yielded.is_set()


@pytest.mark.parametrize(
    ("invalid", "error", "text"),
    [
        ([], ValueError, "at least one frame"),
        ({}, TypeError, "sequence of frames, not dict"),
        (5, TypeError, "sequence of frames, not int"),
        (None, TypeError, "sequence of frames, not NoneType"),
    ],
)
async def test_a_single_frame_socket_says_what_is_wrong_with_a_batch(invalid, error, text):
    async with connected(Gather(), Scatter()) as (_, scatter):
        with pytest.raises(error, match=text):
            await scatter.send_many([invalid])
        with pytest.raises(error, match=text):
            scatter.send_many_nowait([invalid])


@pytest.mark.parametrize("frames", [[], [b"a", b"b"], ["a", "b"]])
async def test_a_single_frame_socket_refuses_any_other_number_of_frames(frames):
    async with connected(Gather(), Scatter()) as (_, scatter):
        with pytest.raises(NotSupportedByType):
            await scatter.send_multipart(frames)
        with pytest.raises(NotSupportedByType):
            scatter.send_multipart_nowait(frames)


async def test_a_batch_may_not_contain_a_message_with_several_frames():
    async with connected(Gather(), Scatter()) as (gather, scatter):
        with pytest.raises(NotSupportedByType):
            await scatter.send_many([[b"a", b"b"]])
        with pytest.raises(NotSupportedByType):
            scatter.send_many_nowait([b"a", [b"a", b"b"]])
        assert scatter.send_many_nowait([[b"c"]]) == 1
        assert await soon(gather.recv()) == b"c"
