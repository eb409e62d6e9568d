"""tcp: addresses, host names, proxies and inherited sockets."""

import asyncio
import errno
import socket
from typing import Any, cast

import pytest

from covey.errors import EndpointError, ResourceError
from covey.messaging import Pull, Push
from covey.messaging.events import Retried
from covey.transports import stream, stream_closing, tcp
from covey.transports.transport import StreamOptions
from tests.messaging.helpers import connected, soon


@pytest.mark.parametrize("host", ["127.0.0.1", "lo", "localhost", "*"])
async def test_the_resolved_endpoint_can_be_connected_to(host: str) -> None:
    async with connected(Pull(), Push(), endpoint=f"tcp://{host}:*") as (pull, push):
        await push.send(b"x")
        assert await soon(pull.recv()) == b"x"


async def test_ipv6_wildcards_accept_both_families() -> None:
    async with Pull(ipv6=True) as pull, Push() as push:
        port = (await pull.bind("tcp://*:*")).rpartition(":")[2]
        await push.connect(f"tcp://127.0.0.1:{port}")
        await push.connect(f"tcp://[::1]:{port}")
        await soon(push.wait_connected(2))


async def test_a_source_address_is_used() -> None:
    async with Pull() as pull, Push() as push:
        where = (await pull.bind("tcp://127.0.0.1:*")).removeprefix("tcp://")
        await push.connect(f"tcp://127.0.0.2:0;{where}")
        await soon(pull.wait_connected())
        assert pull.statistics().connections[0].peer_address.startswith("127.0.0.2:")


@pytest.mark.parametrize(
    "endpoint",
    ["tcp://nohost", "tcp://:1", "tcp://h:99999", "tcp://h:x", "tcp://h h:1", "udx://h:1", "tcp://"],
)
async def test_a_malformed_endpoint_is_refused(endpoint: str) -> None:
    async with Push() as push:
        with pytest.raises(EndpointError):
            await push.connect(endpoint)


@pytest.mark.parametrize("where", ["tcp://127.0.0.1:*", "tcp://[::1]:*", "tcp://*:*"])
async def test_tos_applies_to_both_families(where: str) -> None:
    async with Pull(tos=0x28, ipv6=True) as pull, Push(tos=0x28, ipv6=True) as push:
        await push.connect((await pull.bind(where)).replace("[::]", "[::1]"))
        await push.send(b"x")
        assert await soon(pull.recv()) == b"x"


async def test_a_port_in_use_raises_a_clear_error() -> None:
    async with Pull() as one, Pull() as two:
        where = await one.bind("tcp://127.0.0.1:*")
        with pytest.raises(ResourceError, match="in use"):
            await two.bind(where)


async def test_an_unknown_name_is_retried() -> None:
    async with Push(linger=0) as push:
        events = push.events()
        await push.connect("tcp://unknown.invalid:1")
        assert isinstance(await soon(events.__anext__()), Retried)


async def test_a_listening_socket_passed_in_is_used() -> None:
    made = socket.create_server(("127.0.0.1", 0))
    async with Pull(use_fd=made.detach()) as pull, Push() as push:
        where = await pull.bind("tcp://127.0.0.1:*")
        await push.connect(where)
        await push.send(b"x")
        assert await soon(pull.recv()) == b"x"


async def test_a_descriptor_that_is_not_a_socket_is_refused() -> None:
    async with Pull(use_fd=1_000_000) as pull:
        with pytest.raises(ResourceError, match="descriptor"):
            await pull.bind("tcp://127.0.0.1:*")


@pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="needs Unix sockets")
async def test_the_descriptor_of_a_unix_socket_is_refused(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # An absolute path may be too long for a socket.
    with socket.socket(socket.AF_UNIX) as made:
        made.bind("socket")
        async with Pull(use_fd=made.fileno()) as pull:
            with pytest.raises(ResourceError, match="address family"):
                await pull.bind("tcp://127.0.0.1:*")


async def test_a_refused_descriptor_stays_open():
    with socket.socket(type=socket.SOCK_DGRAM) as made:
        async with Pull(use_fd=made.fileno()) as pull:
            with pytest.raises(ResourceError, match="descriptor"):
                await pull.bind("tcp://127.0.0.1:*")
        assert made.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_DGRAM


async def test_the_first_address_to_respond_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    server = socket.create_server(("127.0.0.1", 0))
    good = server.getsockname()
    real = tcp._connect

    async def connect(family: Any, where: Any, *rest: Any) -> socket.socket:
        if where != good:
            await asyncio.Event().wait()
        return await real(family, where, *rest)

    async def resolve(*_: Any) -> list[Any]:
        return [(socket.AF_INET6, ("2001:db8::1", 1)), (socket.AF_INET, good)]

    monkeypatch.setattr(tcp, "_connect", connect)
    monkeypatch.setattr(tcp, "_resolve_remote", resolve)
    sock = await soon(tcp.TcpTransport().dial("tcp://name:1", StreamOptions()))
    assert sock.getpeername() == good
    sock.close()
    server.close()


_proxied: set[asyncio.Task[None]] = set()


async def _proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Run a SOCKS5 proxy that requires a password and resolves host names."""
    _proxied.add(cast("asyncio.Task[None]", asyncio.current_task()))
    _, count = await reader.readexactly(2)
    method = (await reader.readexactly(count))[0]
    writer.write(bytes((5, method)))
    if method == 2:
        size = (await reader.readexactly(2))[1]
        user = await reader.readexactly(size)
        word = await reader.readexactly((await reader.readexactly(1))[0])
        good = (user, word) == (b"me", b"secret")
        writer.write(bytes((1, 0 if good else 1)))
    _, _, _, kind = await reader.readexactly(4)
    size = {1: 4, 4: 16}.get(kind) or (await reader.readexactly(1))[0]
    await reader.readexactly(size)
    port = int.from_bytes(await reader.readexactly(2))
    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"\x05\0\0\x01" + bytes(6))

    async def carry(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        while data := await source.read(65536):
            target.write(data)
            await target.drain()
        target.close()
        await target.wait_closed()

    await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))


@pytest.mark.parametrize("options", [{}, {"socks_username": "me", "socks_password": "secret"}])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_connections_go_through_a_socks5_proxy(host: str, options: dict[str, Any]) -> None:
    proxy = await asyncio.start_server(_proxy, "127.0.0.1", 0)
    address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    async with Pull() as pull, Push(socks_proxy=address, **options) as push:
        port = (await pull.bind("tcp://127.0.0.1:*")).rpartition(":")[2]
        await push.connect(f"tcp://{host}:{port}")
        await push.send(b"through")
        assert await soon(pull.recv()) == b"through"
    await soon(asyncio.gather(*_proxied))
    _proxied.clear()
    proxy.close()


async def _both_families(host: str, port: int, **_options: int) -> list[tuple[int, tuple[object, ...]]]:
    """Resolve like a system whose hosts file lists localhost for IPv4 and IPv6."""
    if host == "localhost":
        return [(socket.AF_INET6, ("::1", port, 0, 0)), (socket.AF_INET, ("127.0.0.1", port))]
    return [(socket.AF_INET, (host, port))]


async def test_a_name_is_bound_to_its_ipv4_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tcp, "lookup", _both_families)
    async with Pull() as pull:
        assert (await pull.bind("tcp://localhost:*")).startswith("tcp://127.0.0.1:")


async def test_with_ipv6_a_name_is_bound_to_addresses_of_both_families(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tcp, "lookup", _both_families)
    async with Pull(ipv6=True) as pull:
        port = int((await pull.bind("tcp://localhost:*")).rpartition(":")[2])
        for address in ("127.0.0.1", "::1"):
            (await asyncio.open_connection(address, port))[1].close()


@pytest.mark.parametrize("host", ["*", "localhost"])
async def test_without_ipv6_in_the_kernel_ipv4_is_used(monkeypatch: pytest.MonkeyPatch, host: str) -> None:
    class OnlyIpv4(socket.socket):
        def __init__(self, family: int = -1, *rest: Any, **options: Any) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *rest, **options)

    monkeypatch.setattr(tcp, "lookup", _both_families)
    monkeypatch.setattr(tcp.socket, "socket", OnlyIpv4)
    async with Pull(ipv6=True) as pull, Push() as push:
        port = (await pull.bind(f"tcp://{host}:*")).rpartition(":")[2]
        await push.connect(f"tcp://127.0.0.1:{port}")
        await soon(push.wait_connected())


@pytest.mark.parametrize("source", ["lo:0", "lo:*", "*:0"])
async def test_an_interface_may_be_the_source(source: str) -> None:
    async with Pull() as pull, Push() as push:
        where = (await pull.bind("tcp://127.0.0.1:*")).removeprefix("tcp://")
        await push.connect(f"tcp://{source};{where}")
        await soon(push.wait_connected())


async def test_a_source_that_this_machine_does_not_have_is_reported() -> None:
    async with Push(linger=0) as push:
        events = push.events()
        await push.connect("tcp://eth7:0;127.0.0.1:9")
        event = await soon(anext(events))
        assert isinstance(event, Retried)
        assert "eth7" in event.reason


async def test_closing_delivers_everything_where_the_system_does_not_count_unacknowledged_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stream, "unacknowledged", lambda _: 1)
    monkeypatch.setattr(stream_closing, "unacknowledged", lambda _: 1)
    monkeypatch.setattr(stream_closing, "COUNTS_UNACKNOWLEDGED", False)
    messages = [bytes([number]) * 100_000 for number in range(100)]
    async with Pull(rcvhwm=0) as pull, Push(sndhwm=0) as push:
        await push.connect(await pull.bind("tcp://127.0.0.1:*"))
        for message in messages:
            await push.send(message)
        closing = asyncio.create_task(push.close())
        assert [await soon(pull.recv()) for _ in messages] == messages
        await soon(closing)
