"""Connections within one process that have no address in the kernel."""

import asyncio

import pytest

import covey
from covey.errors import ResourceError
from covey.transports.socket_pairs import SocketPairTransport
from covey.transports.transport import StreamOptions
from tests.marks import not_on_windows
from tests.messaging.helpers import soon

pytestmark = not_on_windows("the backend for pyzmq does not run on Windows")
NAME = "socketpair://jobs"


async def test_a_name_has_one_owner_at_a_time_and_peers_follow_it() -> None:
    async with covey.Push(reconnect_ivl=1, immediate=True) as push:
        await push.connect(NAME)
        for _ in range(2):
            async with covey.Pull() as pull, covey.Pull() as second:
                await pull.bind(NAME)
                with pytest.raises(ResourceError, match="in use"):
                    await second.bind(NAME)
                await soon(pull.wait_connected())
                await push.send(b"job")
                assert await soon(pull.recv()) == b"job"


async def test_closing_a_listener_ends_the_connections_that_wait() -> None:
    transport = SocketPairTransport()
    [listening] = await transport.listen(NAME, StreamOptions())
    with await transport.dial(NAME, StreamOptions()) as sock:
        listening.sock.close()
        assert await soon(asyncio.get_running_loop().sock_recv(sock, 1)) == b""
    with pytest.raises(ConnectionRefusedError):
        await transport.dial(NAME, StreamOptions())
