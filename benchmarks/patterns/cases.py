"""What the measured process and its peers do in each case.

Blocking programs run this module without `async` and `await`, as those of `covey bench` do. The peers always do.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

MESSAGE = [b"topic", bytes(100)]
IN_FLIGHT = 50
"""Requests that the client of a ROUTER sends ahead."""
BURST = [[b"topic/%d" % number, bytes(100)] for number in range(100)]
BURSTS_PER_SECOND = 20


async def send(sockets: list[Any], count: int) -> None:
    """Send to the sockets in turn."""
    for _ in range(count // len(sockets)):
        for socket in sockets:
            await socket.send_multipart(MESSAGE)


async def send_bursts(sockets: list[Any], count: int) -> None:
    (socket,) = sockets
    sleep = asyncio.sleep if asyncio.iscoroutinefunction(socket.send_multipart) else time.sleep
    for _ in range(count // len(BURST)):
        for message in BURST:
            await socket.send_multipart(message)
        await sleep(1 / BURSTS_PER_SECOND)


async def receive(sockets: list[Any], count: int) -> None:
    """Receive `count` messages from each socket."""
    for socket in sockets:
        for _ in range(count):
            await socket.recv_multipart()


async def echo(sockets: list[Any], count: int) -> None:
    (socket,) = sockets
    for _ in range(count):
        await socket.send_multipart(await socket.recv_multipart())


async def poll(sockets: list[Any], count: int) -> None:
    """Receive from several sockets: with a `Poller`, or with a task for each of covey's asyncio sockets."""
    if asyncio.iscoroutinefunction(sockets[0].recv_multipart):
        await asyncio.gather(*(receive([socket], count // len(sockets)) for socket in sockets))
        return
    import zmq

    poller = zmq.Poller()
    for socket in sockets:
        poller.register(socket, zmq.POLLIN)
    while count:
        for socket, _ in poller.poll():
            socket.recv_multipart()
            count -= 1


def request_ahead(sockets: list[Any], count: int, message: list[bytes] = MESSAGE) -> None:
    (client,) = sockets
    for _ in range(IN_FLIGHT):
        client.send_multipart(message)
    for _ in range(count - IN_FLIGHT):
        assert client.recv_multipart() == message
        client.send_multipart(message)
    receive(sockets, IN_FLIGHT)


def request_workers(sockets: list[Any], count: int) -> None:
    """Send requests ahead, with the empty delimiter that a REP expects."""
    request_ahead(sockets, count, [b"", *MESSAGE])


def stream_through(sockets: list[Any], count: int) -> None:
    source, sink = sockets
    send([source], count)
    for _ in range(count):
        assert sink.recv_multipart() == MESSAGE


def request_through(sockets: list[Any], count: int) -> None:
    client, worker = sockets
    for _ in range(count):
        client.send_multipart(MESSAGE)
        echo([worker], 1)
        assert client.recv_multipart() == MESSAGE


@dataclass(frozen=True)
class Case:
    """A row of the table. The peer of a measured socket is the socket at the same position."""

    title: str
    count: int
    """Messages or requests in a round."""
    kinds: tuple[str, ...]
    role: Callable[[list[Any], int], Any] | None
    """What the measured process does in a round; None if it runs a proxy."""
    peer_kinds: tuple[str, ...]
    peer_role: Callable[[list[Any], int], Any]
    uses_zmq_asyncio: bool = False
    peer_count: int = 1
    """How many such peers each measured socket has."""
    worker_count: int = 0
    """Threads or tasks of the measured process, which answer the requests of its proxy over `inproc://`."""


CASES = {
    "pub": Case("PUB sends", 60_000, ("xpub",), send, ("sub",), receive),
    **{
        f"bursts-{peer_count}": Case(
            f"PUB sends regular bursts to {peer_count} subscribers",
            2000,
            ("xpub",),
            send_bursts,
            ("sub",),
            receive,
            peer_count=peer_count,
        )
        for peer_count in (5, 50)
    },
    "sub": Case("SUB receives", 60_000, ("sub",), receive, ("xpub",), send),
    "poller": Case("a `Poller` over two sockets", 30_000, ("pull", "pull"), poll, ("push", "push"), send),
    "router": Case(
        f"ROUTER answers {IN_FLIGHT} requests at a time",
        20_000,
        ("router",),
        echo,
        ("dealer",),
        request_ahead,
    ),
    "asyncio-sub": Case(
        "SUB with `zmq.asyncio`", 20_000, ("sub",), receive, ("xpub",), send, uses_zmq_asyncio=True
    ),
    "asyncio-router": Case(
        "ROUTER with `zmq.asyncio`",
        10_000,
        ("router",),
        echo,
        ("dealer",),
        request_ahead,
        uses_zmq_asyncio=True,
    ),
    "stream": Case(
        "a proxy forwards a stream", 40_000, ("pull", "push"), None, ("push", "pull"), stream_through
    ),
    "forwarder": Case(
        "the same from XSUB to XPUB", 40_000, ("xsub", "xpub"), None, ("xpub", "sub"), stream_through
    ),
    "broker": Case(
        "a proxy passes one request at a time",
        3000,
        ("router", "dealer"),
        None,
        ("req", "rep"),
        request_through,
    ),
    "threads": Case(
        "a server with four threads over `inproc://`",
        5000,
        ("router",),
        None,
        ("dealer",),
        request_workers,
        worker_count=4,
    ),
}
