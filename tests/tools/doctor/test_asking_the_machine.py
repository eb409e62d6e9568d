"""What the doctor asks of the kernel, the resolver and others' ports; here there is only the loopback."""

from __future__ import annotations

import asyncio
import socket
import threading

import pytest

from covey.discovery.etcd.gateway import EtcdStore
from covey.tools.doctor.probe_host import look_up
from covey.tools.doctor.protocol import connect_both_ways, open_free_port, try_tcp
from covey.tools.doctor.routes import leaves_by, strays
from covey.tools.doctor.servers import check_etcd, check_hubs

HERE = "127.0.0.1"


@pytest.mark.lan
def test_the_kernel_says_by_which_interface_packets_leave() -> None:
    assert leaves_by("127.0.0.1") == leaves_by("::1") == "lo"
    assert leaves_by("203.0.113.1") == ""
    assert leaves_by("fe80::1%eth7") == "eth7"
    assert strays([("127.0.0.1", "eth0"), ("203.0.113.1", "eth0"), ("fe80::1", "eth0")]) == {}


async def test_names_are_looked_up_in_bounded_time(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "127.0.0.1" in (await look_up("localhost") or ())
    assert await look_up("fe80::1%lo") == ("fe80::1%lo",)
    assert await look_up("no such name") == ()
    answer = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [answer.wait()][1:])
    assert await look_up("h2", patience=0.01) is None
    answer.set()


async def test_a_client_of_the_free_port_is_connected_back() -> None:
    async with open_free_port() as port:
        assert await connect_both_ways(HERE, port) == ("connected", "connected")
    assert await connect_both_ways(HERE, port) == ("refused", "")
    assert await try_tcp(HERE, port) == "refused"


@pytest.mark.integration
async def test_another_protocol_is_neither_etcd_nor_a_seed() -> None:
    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(16)
        writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(greet, HERE, 0) as server:
        port = server.sockets[0].getsockname()[1]
        (secure,) = await check_etcd(EtcdStore((f"https://{HERE}:{port}",)))
        assert ("it uses plain HTTP" in secure.text, secure.remedy) == (
            True,
            f"write http://{HERE}:{port}",
        )
        (seed,) = await check_hubs([f"{HERE}:{port}"])
        assert "does not answer as a seed" in seed.text
    (gone,) = await check_etcd(EtcdStore((f"{HERE}:{port}",)))
    assert "no program listens" in gone.text
