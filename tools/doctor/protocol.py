"""The protocol between two doctors: JSON requests over REQ and REP, UDP echoes, and test connections.

::

    {"do": "hello", "nonce": HEX}          -> {"nonce": HEX, "time": SECONDS, "proof": HEX or "", "door": PORT,
                                               "links": [MAC, ...], "networks": ["ADDRESS/PREFIX", ...]}
    {"do": "listen", "uuids": [HEX, ...]}  -> {}          count beacons with these uuids from now on
    {"do": "heard", "uuids": [HEX, ...]}   -> {"heard": [N, ...]}
    {"do": "send", "uuids": {MODE: HEX, ...}, "count": N}  -> {"sent": {MODE: N, ...}}    after they were sent
    {"do": "echoed", "series": HEX}        -> {"arrived": N}
    {"do": "join", "address": ADDRESS, "groups": [N, N, N]}  -> {"wireless": BOOL or null}    see `multicast`
    {"do": "multicast"}                    -> {}          after the datagrams were sent
    {"do": "leave"}                        -> {"arrived": N, "flooded": N or null}

The proof is an HMAC-SHA256 of the role and nonce, under the mesh's key for the purpose `doctor`; it is empty
without a secret. Echo datagrams begin with `MAGIC` and eight bytes that identify their series. They are
returned unchanged, so there is no amplification. `door` is a TCP port of the range that nodes use.
A client that connects to it and sends a two-byte port number gets a connection back to that port at its
source address, and is sent the result.
"""

from __future__ import annotations

import asyncio
import errno
import hmac
import json
import os
import socket
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from typing import Any, Final
from uuid import UUID

from covey import timers
from covey.errors import ProtocolError, ResourceError
from covey.mesh.port_range import DEFAULT_PORTS, PortRange
from covey.system import datagrams
from covey.system.datagrams import forbid_fragments
from covey.system.descriptors import closing_on_error
from covey.system.servers import Server, streams
from covey.system.sockets import bind_listener, open_socket
from covey.transports.udp.sockets import socket_address

from .facts import ProbeResults

PORT: Final = 5669
"""TCP and UDP port where a doctor answers."""
MAGIC: Final = b"CVD\x01"
SERIES_SIZE: Final = 8
MAX_MESSAGE: Final = 8192
MAX_LIST: Final = 16
MAX_COUNT: Final = 20


def encode(message: dict[str, Any]) -> bytes:
    """Encode a request or reply."""
    return json.dumps(message).encode()


def decode(text: bytes) -> dict[str, Any]:
    """Decode a request or reply. Raises ProtocolError if it is not a JSON object."""
    try:
        message = json.loads(text)
    except (ValueError, RecursionError):
        raise ProtocolError("doctor: the message is not JSON") from None
    if not isinstance(message, dict):
        raise ProtocolError("doctor: the message is not a JSON object")
    return message


def uuids_in(message: dict[str, Any]) -> list[UUID]:
    """Return the uuids in a message's `uuids` field, which is a list or a dict of them.

    Raises:
        ProtocolError: there are none, or too many.
    """
    found = message.get("uuids")
    if isinstance(found, dict):
        found = list(found.values())
    if not isinstance(found, list) or len(found) > MAX_LIST:
        raise ProtocolError("doctor: a short list of uuids is expected")
    try:
        return [UUID(text) for text in found]
    except (ValueError, TypeError, AttributeError):
        raise ProtocolError("doctor: the message has an invalid uuid") from None


def proof(key: bytes | None, role: bytes, nonce: str) -> str:
    """Return the proof that we have the secret; empty without one."""
    return hmac.digest(key, role + nonce.encode(), "sha256").hex() if key else ""


TIMEOUT = 3.0
"""Timeout in seconds for connecting, and for each message."""
_TCP_HEADER_SIZE = 40
_TIMESTAMP_SIZE = 12
"""Bytes of IPv4 and TCP headers, and of the TCP timestamp option."""
_MAX_RESULT = 32
"""Maximum length of a reported connection result."""
_ClientHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def bind_any(kind: socket.SocketKind, port: int = 0, *, may_reuse: bool = True) -> socket.socket:
    """Return a socket bound to a port on all addresses, IPv4 and IPv6 if the machine has both.

    Raises:
        OSError: the port is in use.
    """
    is_dual_stack = socket.has_dualstack_ipv6()
    bound = open_socket(socket.AF_INET6 if is_dual_stack else socket.AF_INET, kind)
    with closing_on_error(bound):
        if is_dual_stack:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        if kind == socket.SOCK_STREAM:
            bind_listener(bound, ("", port), may_reuse=may_reuse)
        else:
            bound.bind(("", port))
    return bound


async def try_tcp(host: str, port: int) -> str:
    """Return the result of a connection: connected, refused, silent, unreachable, or barred by this host's kernel."""
    return (await try_connect(host, port))[0]


async def try_connect(host: str, port: int) -> tuple[str, int]:
    """Like `try_tcp`, but also return the packet size that follows from the negotiated MSS; 0 if unknown."""
    try:
        async with timers.timeout(TIMEOUT):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        return "silent", 0
    except OSError as error:
        return _outcome(error), 0
    negotiated = _negotiated_size(writer.get_extra_info("socket")) if ":" not in host else 0
    writer.close()
    return "connected", negotiated


def _negotiated_size(connection: socket.socket) -> int:
    """Return the packet size including all headers; TCP_INFO tells whether timestamps are in use (tcp(7))."""
    if not hasattr(socket, "TCP_INFO"):
        return 0
    try:
        segment = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        has_timestamps = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[5] & 1
    except OSError:
        return 0
    return segment + _TCP_HEADER_SIZE + _TIMESTAMP_SIZE * has_timestamps


@asynccontextmanager
async def listen_on_node_port(
    ports: PortRange = DEFAULT_PORTS, on_client: _ClientHandler | None = None
) -> AsyncIterator[int]:
    """Listen on one of the ports that nodes use, and yield it. By default, each client gets a connection back.

    Raises:
        ResourceError: none is free.
    """
    try:
        sock = ports.bind(lambda port, may_reuse: bind_any(socket.SOCK_STREAM, port, may_reuse=may_reuse))
    except OSError as error:
        raise ResourceError("a TCP port", error.strerror or "", error.errno) from error
    sock.listen()
    with closing(Server([sock], streams(on_client or _connect_back))) as server:
        yield server.port


async def connect_both_ways(host: str, port: int, ports: PortRange = DEFAULT_PORTS) -> tuple[str, str]:
    """Connect to a responder's node port and have it connect back; return both results, empty if unknown."""

    async def on_client(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with listen_on_node_port(ports, on_client) as own:
        try:
            async with timers.timeout(TIMEOUT):
                reader, writer = await asyncio.open_connection(host, port)
        except TimeoutError:
            return "silent", ""
        except OSError as error:
            return _outcome(error), ""
        try:
            writer.write(own.to_bytes(2, "big"))
            async with timers.timeout(2 * TIMEOUT):
                return "connected", (await reader.read(_MAX_RESULT)).decode("ascii", "replace")
        except (OSError, TimeoutError):
            return "connected", ""
        finally:
            writer.close()


async def _connect_back(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Connect back to the port that the other end names, and report the result."""
    try:
        async with timers.timeout(TIMEOUT):
            port = int.from_bytes(await reader.readexactly(2), "big")
        host, _, *rest = writer.get_extra_info("peername")
        host = host.removeprefix("::ffff:")  # Windows does not connect to a mapped IPv4 address.
        zone = f"%{rest[1]}" if rest and rest[1] else ""
        writer.write((await try_tcp(host.partition("%")[0] + zone, port)).encode())
        await writer.drain()
    except (OSError, EOFError, TimeoutError):
        return
    finally:
        writer.close()


def _outcome(error: OSError) -> str:
    if isinstance(error, ConnectionRefusedError):  # On Windows, its errno is EINVAL.
        return "refused"
    return "barred" if error.errno in (errno.EINVAL, errno.EACCES, errno.EPERM) else "unreachable"


_MAX_DATAGRAM = 65535
_ECHO_INTERVAL = 0.02
"""Seconds between datagrams of a series."""
_MAX_SERIES = 256
_NUMBER_OFFSET = len(MAGIC) + SERIES_SIZE


class EchoServer:
    """Echoes datagrams that begin with `MAGIC`, and counts those of each series.

    Args:
        udp: a bound, non-blocking socket, which the caller closes.
    """

    def __init__(self, udp: socket.socket) -> None:
        self._udp = udp
        self.arrived: Counter[bytes] = Counter()
        """Datagram counts for the most recent series, by name."""

    async def answer(self) -> None:
        """Echo until cancelled."""
        loop = asyncio.get_running_loop()
        forbid_fragments(self._udp)
        while True:
            try:
                data, sender = await loop.sock_recvfrom(self._udp, _MAX_DATAGRAM)
                if data.startswith(MAGIC):
                    self._count(data[len(MAGIC) : _NUMBER_OFFSET])
                    await loop.sock_sendto(self._udp, data, sender)
            except OSError:
                continue  # the other end counts it as lost

    def _count(self, series: bytes) -> None:
        if series not in self.arrived and len(self.arrived) >= _MAX_SERIES:
            del self.arrived[next(iter(self.arrived))]
        self.arrived[series] += 1


async def send_echo_requests(target: tuple[str, int], size: int, count: int, timeout: float) -> ProbeResults:
    """Send datagrams and wait for their echoes.

    Args:
        target: numeric address, with its zone if it has one, and port.
        size: the size of each datagram in bytes, without headers.
        timeout: seconds to wait after the last one.
    """
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET
    name = os.urandom(SERIES_SIZE)
    round_trips: dict[int, float] = {}
    with open_socket(family, socket.SOCK_DGRAM) as udp:
        forbid_fragments(udp)
        try:
            udp.connect(socket_address(*target))
        except OSError:
            return ProbeResults(count, 0)
        listening = loop.create_task(_collect(udp, name, round_trips, count), name="echoes")
        try:
            for number in range(count):
                stamp = number.to_bytes(2, "big") + time.monotonic_ns().to_bytes(8, "big")
                await _send(udp, (MAGIC + name + stamp).ljust(size, b"\0"))
                await asyncio.sleep(_ECHO_INTERVAL)
            await asyncio.wait([listening], timeout=timeout)
        finally:
            listening.cancel()
            await asyncio.wait([listening])
    return ProbeResults(count, len(round_trips), name.hex(), tuple(round_trips.values()))


def path_mtu(host: str, port: int) -> int:
    """Return the path MTU that routers have reported; 0 if unknown."""
    with open_socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as udp:
        try:
            udp.connect(socket_address(host, port))
        except OSError:
            return 0
        return datagrams.path_mtu(udp)


async def _send(udp: socket.socket, datagram: bytes) -> None:
    try:
        await asyncio.get_running_loop().sock_sendall(udp, datagram)
    except OSError as error:  # refused, unreachable or too long: it counts as lost
        if error.errno == errno.EBADF:
            raise


async def _collect(udp: socket.socket, name: bytes, round_trips: dict[int, float], count: int) -> None:
    while len(round_trips) < count:
        try:
            data = await asyncio.get_running_loop().sock_recv(udp, _MAX_DATAGRAM)
        except OSError:
            await asyncio.sleep(_ECHO_INTERVAL)
            continue
        if len(data) >= _NUMBER_OFFSET + 10 and data.startswith(MAGIC + name):
            number = int.from_bytes(data[_NUMBER_OFFSET : _NUMBER_OFFSET + 2], "big")
            sent = int.from_bytes(data[_NUMBER_OFFSET + 2 : _NUMBER_OFFSET + 10], "big")
            if number < count:
                round_trips.setdefault(number, (time.monotonic_ns() - sent) / 1e9)
