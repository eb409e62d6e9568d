"""When the sockets of a beacon are read."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from covey.discovery.beacon.routes import Mode, plan_routes
from covey.discovery.beacon.sockets import BeaconSockets
from covey.discovery.beacon.udp import Datagram
from covey.discovery.interfaces import usable_interfaces
from covey.discovery.sighting import Place

PORT = 45670


class Listener:
    """Records received datagrams, and decides how long further ones may wait."""

    def __init__(self, read_delay: float) -> None:
        self.read_delay = read_delay
        self.heard: list[bytes] = []
        self.news = asyncio.Event()

    def take(self, datagram: Datagram, _: Place) -> None:
        self.heard.append(datagram.data)
        self.news.set()

    async def hears(self, what: list[bytes]) -> None:
        async with asyncio.timeout(60):
            while self.heard != what:
                self.news.clear()
                await self.news.wait()


@contextmanager
def sockets(interface: str, listener: Listener, **options: Any) -> Iterator[BeaconSockets]:
    board = BeaconSockets(
        PORT, listener.take, lambda: None, own_port=0, read_delay=lambda: listener.read_delay, **options
    )
    board.use(plan_routes(usable_interfaces([interface]), [Mode.BROADCAST]))
    try:
        yield board
    finally:
        board.close()


def send(what: bytes, port: int = PORT) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(what, ("127.0.0.1", port))


async def a_few_iterations() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_broadcasts_may_be_delayed_but_answers_are_not(loopback: str) -> None:
    listener = Listener(read_delay=3600.0)
    with sockets(loopback, listener) as board:
        send(b"first")
        await listener.hears([b"first"])
        assert not board._pauses  # A pause after an isolated datagram would only add a wake-up.
        send(b"second")
        await listener.hears([b"first", b"second"])
        for number in range(3):
            send(b"%d" % number)
            await a_few_iterations()
        assert listener.heard == [b"first", b"second"]
        own = board._own[4]._socket.getsockname()[1]  # type: ignore[attr-defined]
        send(b"answer", own)
        await listener.hears([b"first", b"second", b"answer"])


async def test_delayed_datagrams_are_read_and_a_shorter_delay_takes_effect(loopback: str) -> None:
    listener = Listener(read_delay=0.01)
    with sockets(loopback, listener) as board:
        send(b"first")
        send(b"first")
        await listener.hears([b"first", b"first"])
        assert len(board._pauses) == 1
        listener.read_delay = 0.0
        send(b"second")
        await listener.hears([b"first", b"first", b"second"])
        await a_few_iterations()
        assert not board._pauses
        send(b"third")
        await listener.hears([b"first", b"first", b"second", b"third"])


async def test_a_backlog_is_read_without_a_pause(loopback: str) -> None:
    listener = Listener(read_delay=0.0)
    many = [str(number).encode() for number in range(200)]
    with sockets(loopback, listener, flood_pause=3600.0):
        for sock in many:
            send(sock)
        await listener.hears(many)


async def test_a_flood_is_read_with_pauses(loopback: str) -> None:
    listener = Listener(read_delay=0.0)
    many = [str(number).encode() for number in range(200)]
    with sockets(loopback, listener, full_wakeups=(0.001, 1.0), flood_pause=3600.0):
        for sock in many:
            send(sock)
        await listener.hears(many[:128])
        await a_few_iterations()
        assert len(listener.heard) == 128


async def test_a_congested_socket_serves_only_hosts_that_answer(
    loopback: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    listener, place = Listener(0.0), Place("127.0.0.1", PORT, "", 0)
    with sockets(loopback, listener) as board:
        udp = board._own[4]
        assert not udp.is_congested()
        monkeypatch.setattr(udp, "is_congested", lambda: True)
        assert [board.answer(b"ping", place) for _ in range(3)] == [True, True, False]
        await listener.hears([b"ping", b"ping"])
        assert board.answer(b"ping", place)
