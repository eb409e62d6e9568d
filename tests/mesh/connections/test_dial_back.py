"""A node connects to another one that cannot connect to it."""

import asyncio
import socket
from collections.abc import Callable
from unittest.mock import Mock
from uuid import UUID

import pytest

from covey.discovery.announce.wire import DialBack
from covey.discovery.relay.answers import Answers
from covey.discovery.relay.framing import Target
from covey.discovery.relay.wire import encode
from covey.mesh.connections.dialer import Dialer

CALLEE = UUID(int=2)


def dialer(send_request: Callable[..., bool], answers: Answers) -> Dialer:
    """Return the dialer of a node without hubs."""
    announcer = Mock(request_dial_back=send_request, direct_place=lambda _: None)
    ports = Mock(listen_on=Mock(side_effect=OSError("binding is refused")))
    return Dialer(Mock(announcer=announcer, answers=answers, relays=None, ports=ports))


@pytest.fixture(params=["routed", "binding is refused"])
def link(request, monkeypatch):
    """Let the routes miss the peer's link, on a system that cannot bind sockets to it."""
    if request.param != "routed":
        monkeypatch.setattr("covey.mesh.connections.dialer.interface_to_bind", lambda _place: "missing0")


@pytest.mark.usefixtures("link")
async def test_the_callee_connects_and_each_end_has_the_connection() -> None:
    loop = asyncio.get_running_loop()
    taken: asyncio.Queue[tuple[socket.socket, int]] = asyncio.Queue()
    with socket.create_server(("127.0.0.1", 0)) as mailbox:
        mailbox.setblocking(False)
        answering = []

        def adopt(sock, target, _):
            taken.put_nowait((sock, target))

        def ask(uuid: UUID, request: DialBack, _now: float) -> bool:
            caller = Mock(endpoint=f"tcp://127.0.0.1:{mailbox.getsockname()[1]}", is_on_tipc=False)
            callee = Dialer(
                Mock(
                    adopt=adopt,
                    announcer=Mock(direct_place=lambda _: None),
                    table=Mock(round_trip=lambda _: 0.0),
                )
            )
            answering.append(asyncio.create_task(callee.answer(caller, request)))
            return uuid == CALLEE

        caller = dialer(ask, answers := Answers())
        calling = asyncio.create_task(caller.dial_back(CALLEE, Target.TOPICS, 60))
        came, _ = await loop.sock_accept(mailbox)
        other, target = await taken.get()
        answers.accept(came)
        ours, _ = await calling
        assert (ours, target) == (came, Target.TOPICS)
        with ours, other:
            await loop.sock_sendall(other, b"hello")
            assert await loop.sock_recv(ours, 10) == b"hello"


async def test_a_caller_that_is_known_only_by_tipc_is_not_dialed_back():
    driver = Mock()
    caller = Mock(endpoint="tipc://{7000, 1}@1.1.1", is_on_tipc=True)
    await Dialer(driver).answer(caller, DialBack(bytes(16), Target.TOPICS))
    driver.adopt.assert_not_called()


async def test_without_a_datagram_or_a_ticket_there_is_no_connection() -> None:
    calls = dialer(lambda *_: False, answers := Answers())
    with pytest.raises(ConnectionRefusedError):
        await calls.dial_back(CALLEE, Target.MAILBOX, 60)
    one, other = socket.socketpair()
    with one, other:
        one.setblocking(False)
        other.sendall(encode(bytes(16)))
        other.setblocking(False)
        answers.accept(one)
        assert await asyncio.get_running_loop().sock_recv(other, 100) == b""
