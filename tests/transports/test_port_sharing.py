"""Two protocols on one port."""

import asyncio
import socket

import pytest

from covey.messaging.waiting import TaskSet
from covey.transports import port_sharing
from tests.waiting import until


class Port:
    def __init__(self):
        self.tasks, self.other, self.usual, self.sockets = TaskSet(), [], [], []
        self._accept = port_sharing.dispatch_by_prefix(
            b"CVL\1", self.other.append, self.usual.append, self.tasks.spawn
        )

    def connect(self):
        client, accepted = socket.socketpair()
        self.sockets += [client, accepted]
        accepted.setblocking(False)
        self._accept(accepted)
        return client, accepted


@pytest.fixture
async def port(monkeypatch):
    monkeypatch.setattr(port_sharing, "_SILENCE_TIMEOUT", 600)
    port = Port()
    yield port
    await port.tasks.close()
    for sock in port.sockets:
        sock.close()


async def test_a_connection_accepted_just_before_closing_is_closed(port):
    _, accepted = port.connect()
    await port.tasks.close()
    assert accepted.fileno() == -1


async def test_first_bytes_that_arrive_late_and_fragmented_select_the_handler(port):
    (late, first), (zmtp, second) = port.connect(), port.connect()
    for piece in (b"CV", b"L\1 and more"):
        await asyncio.sleep(0.06)
        late.send(piece)
    zmtp.send(b"\xff")
    await until(lambda: port.other and port.usual)
    assert (port.other, port.usual) == ([first], [second])
    assert first.recv(100) == b"CVL\1 and more"


async def test_a_silent_client_goes_to_the_default_handler(port, monkeypatch):
    monkeypatch.setattr(port_sharing, "_SILENCE_TIMEOUT", 0.01)
    _, accepted = port.connect()
    assert await until(lambda: port.usual) == [accepted]


async def test_the_number_of_silent_clients_is_bounded(port):
    accepted = [port.connect()[1] for _ in range(port_sharing._MAX_UNDECIDED + 3)]
    await until(lambda: len(port.usual) == 3)
    assert set(port.usual) == set(accepted[:3])
