"""The listening ports of a node."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from covey.errors import ResourceError
from covey.mesh.connections.ports import Ports


def test_listens_on_one_port_of_every_address() -> None:
    ports = Ports(["127.0.0.1", "127.0.0.2"])
    assert ports.port != ports.topics_port
    for address in ("127.0.0.1", "127.0.0.2"):
        for port in (ports.port, ports.topics_port):
            with socket.create_connection((address, port), timeout=60):
                pass
    ports.close()


def test_listens_everywhere_when_nothing_is_pinned() -> None:
    ports = Ports([])
    for port in (ports.port, ports.topics_port):
        for address in ("127.0.0.1", "::1"):
            with socket.create_connection((address, port), timeout=60):
                pass
    ports.close()
    assert ports.sockets == []


@pytest.mark.parametrize("addresses", [["192.0.2.1"], ["127.0.0.1", "192.0.2.1"]])
def test_a_non_local_address_is_refused(addresses: list[str]) -> None:
    with pytest.raises(ResourceError, match=r"192\.0\.2\.1.*no interface of this machine"):
        Ports(addresses)


async def test_connections_that_are_closed_at_once_are_skipped() -> None:
    ports = Ports(["127.0.0.1"])
    came: list[tuple[bool, str]] = []
    all_came = asyncio.Event()

    def take(sock: socket.socket, is_for_topics: bool, address: str) -> None:
        came.append((is_for_topics, address))
        sock.close()
        if len(came) == 2:
            all_came.set()

    ports.start_accepting(take)
    places = []
    for port, words in ((ports.port, b""), (ports.topics_port, b"hello"), (ports.port, b"hello")):
        with socket.create_connection(("127.0.0.1", port), timeout=60) as sock:
            if words:
                sock.sendall(words)
                places.append((port == ports.topics_port, "{}:{}".format(*sock.getsockname())))
    await all_came.wait()
    assert sorted(came) == sorted(places)
    ports.stop_accepting()
    ports.close()


async def test_a_new_address_of_an_interface_is_served_on_the_same_ports() -> None:
    ports, added = Ports(["127.0.0.1"]), []
    follower = ports.follower(["lan0"], lambda: added.append(len(ports.sockets)), None)
    for address in ("127.0.0.1", "127.0.0.2", "127.0.0.1"):
        assert await follower.serve([address])
    assert added == [4]
    for port in (ports.port, ports.topics_port):
        with socket.create_connection(("127.0.0.2", port), timeout=60):
            pass
    ports.close()


@pytest.mark.parametrize("taken", ["port", "topics_port"])
async def test_a_port_in_use_at_the_new_address_is_reported_once_and_tried_again(
    caplog: pytest.LogCaptureFixture, taken: str
) -> None:
    ports = Ports(["127.0.0.1"])
    follower = ports.follower(["lan0"], lambda: None, None)
    with socket.create_server(("127.0.0.2", getattr(ports, taken))):
        for _ in range(2):
            assert not await follower.serve(["127.0.0.2"])
    assert caplog.text.count("cannot listen on 127.0.0.2") == 1
    assert await follower.serve(["127.0.0.2"])
    ports.close()


async def test_only_a_limited_number_of_silent_connections_wait_for_their_first_byte(monkeypatch):
    monkeypatch.setattr("covey.mesh.connections.ports._HANDOVER_DELAY", 3600.0)
    monkeypatch.setattr("covey.mesh.connections.ports._MAX_PENDING", 2)
    ports, adopted = Ports(["127.0.0.1"]), asyncio.Queue()
    ports.start_accepting(lambda sock, *_: adopted.put_nowait(sock))
    with ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", ports.port))) for _ in range(3)]
        with await adopted.get() as sock:
            assert sock.getpeername() == clients[2].getsockname()
        ports.stop_accepting()
        ports.close_pending()
    ports.close()
