"""The doctor's queries of the kernel, the resolver and TCP ports, on loopback."""

import asyncio
import socket
import threading

import pytest

from covey.discovery.etcd.gateway import EtcdStore
from covey.messaging import Router
from covey.tools.doctor.connections import connect_both_ways, listen_on_node_port, try_tcp
from covey.tools.doctor.probe_host import inspect_host, look_up
from covey.tools.doctor.routes import asymmetric_routes, egress_interface
from covey.tools.doctor.servers import check_etcd, check_hubs
from tests.marks import linux_only

HERE = "127.0.0.1"


@pytest.mark.lan
def test_the_mtu_is_that_of_this_network_namespace_whatever_sysfs_shows(lan) -> None:
    (host,) = lan(1).hosts
    host.shell("ip link set eth0 mtu 8765")
    with host.inside():
        assert inspect_host([]).mtus["eth0"] == 8765


@pytest.mark.lan
def test_the_kernel_reports_the_egress_interface() -> None:
    assert egress_interface("127.0.0.1") == egress_interface("::1") == "lo"
    assert egress_interface("203.0.113.1") == ""
    assert egress_interface("fe80::1%eth7") == "eth7"
    assert asymmetric_routes([("127.0.0.1", "eth0"), ("203.0.113.1", "eth0"), ("fe80::1", "eth0")]) == {}


@linux_only("other systems give the loopback interface another zone")
async def test_names_are_looked_up_in_bounded_time(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "127.0.0.1" in (await look_up("localhost") or ())
    assert await look_up("fe80::1%lo") == ("fe80::1%lo",)
    assert await look_up("no such name") == ()
    answer = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [answer.wait()][1:])
    assert await look_up("h2", timeout=0.01) is None
    answer.set()


async def test_a_client_of_the_node_port_is_connected_back() -> None:
    async with listen_on_node_port() as port:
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
            f"use http://{HERE}:{port}",
        )
        (seed,) = await check_hubs([f"{HERE}:{port}"])
        assert "does not answer as a seed" in seed.text
    (gone,) = await check_etcd(EtcdStore((f"{HERE}:{port}",)))
    assert "nothing is listening" in gone.text


@pytest.mark.lan
@pytest.mark.parametrize("listening", ["127.0.0.1", "[::1]"])
async def test_a_seed_needs_to_answer_at_only_one_of_its_addresses(
    listening: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = socket.getaddrinfo

    def both_families(host, port, family=0, *rest, **options):
        if host != "seed":
            return resolve(host, port, family, *rest, **options)
        found = [row for one in ("::1", HERE) for row in resolve(one, port, 0, *rest, **options)]
        return [row for row in found if family in (0, row[0])]

    monkeypatch.setattr(socket, "getaddrinfo", both_families)
    async with Router(linger=0) as hub:
        port = (await hub.bind(f"tcp://{listening}:*")).rpartition(":")[2]
        (seed,) = await check_hubs([f"seed:{port}"])
    assert seed.text == f"the seed or hub at seed:{port} answers"
