"""What the measured process and its peers do in each case.

Blocking programs run this module without `async` and `await`, as those of `covey bench` do. The peers always do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

MESSAGE = [b"topic", bytes(100)]
IN_FLIGHT = 50
"""Requests that the client of a ROUTER sends ahead."""


async def send(sockets: list[Any], count: int) -> None:
    """Send to the sockets in turn."""
    for _ in range(count // len(sockets)):
        for socket in sockets:
            await socket.send_multipart(MESSAGE)


async def receive(sockets: list[Any], count: int) -> None:
    (socket,) = sockets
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


def request_ahead(sockets: list[Any], count: int) -> None:
    (client,) = sockets
    send(sockets, IN_FLIGHT)
    for _ in range(count - IN_FLIGHT):
        assert client.recv_multipart() == MESSAGE
        client.send_multipart(MESSAGE)
    receive(sockets, IN_FLIGHT)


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
    """A row of the table. Each measured socket has one peer, which is the socket at the same position."""

    title: str
    count: int
    """Messages or requests in a round."""
    kinds: tuple[str, ...]
    role: Callable[[list[Any], int], Any] | None
    """What the measured process does in a round; None if it runs a proxy."""
    peer_kinds: tuple[str, ...]
    peer_role: Callable[[list[Any], int], Any]
    uses_zmq_asyncio: bool = False


CASES = {
    "pub": Case("PUB sends", 60_000, ("xpub",), send, ("sub",), receive),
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
}
