"""Servers for protocols and streams, and that nothing in covey accepts in another way."""

import asyncio
import errno
import re
import socket
from contextlib import closing

import pytest

from covey.system import acceptor
from covey.system.servers import start_server, streams
from tests.architecture.tree import modules


async def greet(_reader, writer):
    no_delay = writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    writer.write(b"hello" if no_delay else b"slow")
    writer.close()


async def greeting(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        return await reader.read()


@pytest.mark.parametrize("host", [None, "localhost", "127.0.0.1", ["127.0.0.1", "localhost"]])
async def test_all_addresses_share_one_port(host):
    with closing(await start_server(streams(greet), host, 0)) as server:
        assert {sock.getsockname()[1] for sock in server.sockets} == {server.port}
        assert await greeting(server.port) == b"hello"
        with pytest.raises(OSError, match="in use"):
            await start_server(streams(greet), host, server.port)
    server.close()
    (await start_server(streams(greet), host, server.port)).close()


@pytest.mark.parametrize("code", [errno.ECONNRESET, errno.ECONNABORTED, errno.EINVAL])
async def test_a_failed_accept_leaves_the_port_open(monkeypatch, code):
    def fail_once(_listening):
        monkeypatch.undo()
        raise OSError(code, "failed")

    monkeypatch.setattr(acceptor, "accept_socket", fail_once)
    with closing(await start_server(streams(greet), "127.0.0.1", 0)) as server:
        assert await greeting(server.port) == b"hello"


def test_only_the_acceptor_accepts():
    other_ways = re.compile(
        r"(asyncio|loop(\(\))?)\.(start|create)_(unix_)?server\(|create_datagram_endpoint\(|sock_accept\("
        r"|web\.(\w+Site|run_app)\(|= accept_socket\("
    )
    paths = modules().values()
    assert len(paths) > 300
    assert [path.name for path in paths if other_ways.search(path.read_text("utf-8"))] == ["acceptor.py"]
