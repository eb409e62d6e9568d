import asyncio
import socket
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import dns.asyncquery
import dns.message
import pytest

from covey.endpoint import TcpAddress
from covey.errors import ResourceError
from covey.messaging.admission import GLOBAL_BURST, MAX_HALF_OPEN
from covey.tools.catalog import dns_server
from covey.tools.catalog.dns_server import DnsServer
from covey.tools.listening import where_to_serve
from tests.ports import free_port
from tests.tools.catalog.fakes import FakeCatalog, instance
from tests.waiting import until

QUERY = dns.message.make_query("db.lab.internal", "A")
CATALOG = FakeCatalog(instance("db", "10.0.0.1", 5432))


@pytest.fixture
def never_blocks():
    """dnspython imports the module of each record type on first use."""


@pytest.fixture
async def served():
    server = DnsServer([where_to_serve(str(free_port()))], "lab.internal", timeout=600)
    async with server.serving(CATALOG) as (place,):
        yield server, (place.host, place.port)


async def is_answered(address):
    for ask in (dns.asyncquery.udp, dns.asyncquery.tcp):
        assert str((await ask(QUERY, address[0], 60, address[1])).answer[0][0]) == "10.0.0.1"
    return True


async def test_malformed_messages_are_dropped_and_counted(served):
    server, address = served
    assert address[0] == "127.0.0.1"
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for datagram in (b"x", QUERY.to_wire()[:-1], bytes(5000)):
            sender.sendto(datagram, address)
    for data in (b"\x00", b"\x00\x10short", b"\xff\xff", b"\x00\x03bad"):
        with socket.create_connection(address) as sender:
            sender.sendall(data)
    await until(lambda: server.counters["dns_malformed"] == 7)
    assert await is_answered(address)
    assert server.counters == {"dns_queries": 2, "dns_malformed": 7, "dns_refused": 0}


@pytest.mark.parametrize("is_datagram", [True, False])
async def test_a_flooding_host_gets_only_cached_answers(served, monkeypatch, is_datagram):
    server, _ = served
    clock = SimpleNamespace(monotonic=lambda: 1.0)
    monkeypatch.setattr(dns_server, "time", clock)

    def is_served(name, source):
        query = dns.message.make_query(f"{name}.lab.internal", "A").to_wire()
        return server.respond(query, source, is_datagram=is_datagram) is not None

    assert is_served("db", "10.0.0.7")
    for source in ("10.0.0.7", "127.0.0.1"):
        for _ in range(GLOBAL_BURST):
            server.respond(b"x", source, is_datagram=is_datagram)
    assert not is_served("new", "10.0.0.7")
    assert server.counters == {"dns_queries": 1, "dns_malformed": 2 * GLOBAL_BURST - 1, "dns_refused": 2}
    assert is_served("db", "10.0.0.7")
    assert is_served("other", "10.0.0.8")
    assert is_served("local", "127.0.0.1")
    clock.monotonic = lambda: 2.0
    assert is_served("new", "10.0.0.7")


async def test_idle_connections_cannot_lock_others_out(served):
    server, address = served
    with ExitStack() as stack:
        for _ in range(MAX_HALF_OPEN + 3):
            stack.enter_context(socket.create_connection(address))
            await asyncio.sleep(0)
        await until(lambda: server.counters["dns_refused"] == 3)
        assert await is_answered(address)


async def test_an_idle_connection_is_closed():
    async with DnsServer([TcpAddress("127.0.0.1", free_port())], "x", timeout=0.01).serving(CATALOG) as (
        place,
    ):
        reader, writer = await asyncio.open_connection(place.host, place.port)
        assert await reader.read() == b""
        writer.close()


async def test_a_port_in_use_is_reported(served):
    with pytest.raises(ResourceError, match=r"DNS port.*systemd-resolved"):
        await DnsServer([TcpAddress(*served[1])], "x").serving(CATALOG).__aenter__()


async def test_it_listens_on_several_addresses():
    first, second = (TcpAddress("127.0.0.1", free_port()) for _ in range(2))
    async with DnsServer([first, second, first], "lab.internal").serving(CATALOG) as places:
        assert places == [first, second]
        for place in places:
            assert await is_answered((place.host, place.port))


async def test_a_machine_that_hides_the_port_of_another_is_logged(caplog):
    machines = [instance("", "10.0.0.1", machine="redis"), instance("", "10.0.0.3", machine="web")]
    ports = [
        instance("redis", "10.0.0.2", 6379, machine="redis2"),
        instance("web", "10.0.0.3", 80, machine="web"),
    ]
    server = DnsServer([where_to_serve(str(free_port()))], "lab.internal")
    async with server.serving(FakeCatalog(*machines, *ports)):
        await until(lambda: caplog.messages)
        server._zone.warn_of_shadowed_ports()
    (warning,) = caplog.messages
    assert "redis.lab.internal does not lead to the port on redis2" in warning


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the address that was asked")
@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.53", "::1"])
async def test_the_answer_comes_from_the_address_that_was_asked(address):
    server = DnsServer([TcpAddress("*", free_port())], "lab.internal")
    async with server.serving(CATALOG) as (place,):
        response = await dns.asyncquery.udp(QUERY, address, 60, place.port)
    assert str(response.answer[0][0]) == "10.0.0.1"
