"""Tests TCP connections in both directions.

A doctor that answers listens on a port of the range that nodes use. A client that connects to it and sends a two-byte
port number gets a connection back to that port at its source address, and is sent the result.
"""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager

from covey.mesh.port_range import DEFAULT_PORTS, PortRange
from covey.tools.listening import listening_in_range
from covey.util import timers

TIMEOUT = 3.0
"""Timeout in seconds for connecting, and for each message."""
_TCP_HEADER_SIZE = 40
_TIMESTAMP_SIZE = 12
"""Bytes of IPv4 and TCP headers, and of the TCP timestamp option."""
_OPTIONS_AT = 5
_TCPI_OPT_TIMESTAMPS = 1
"""The offset of `tcpi_options` in `tcp_info`, and its bit for timestamps."""
_MAX_RESULT = 32
"""Maximum length of a reported connection result."""
_ClientHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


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
        options = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[_OPTIONS_AT]
    except OSError:
        return 0
    size = segment + _TCP_HEADER_SIZE
    if options & _TCPI_OPT_TIMESTAMPS:
        size += _TIMESTAMP_SIZE
    return size


def listen_on_node_port(
    ports: PortRange = DEFAULT_PORTS, on_client: _ClientHandler | None = None, pins: Sequence[str] = ()
) -> AbstractAsyncContextManager[int]:
    """Listen on one of the ports that nodes use, and yield it. By default, each client gets a connection back.

    Raises:
        ResourceError: none is free.
    """
    return listening_in_range(on_client or _connect_back, pins, ports)


async def connect_both_ways(
    host: str, port: int, ports: PortRange = DEFAULT_PORTS, pins: Sequence[str] = ()
) -> tuple[str, str]:
    """Connect to a responder's node port and have it connect back; return both results, empty if unknown."""

    async def on_client(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with listen_on_node_port(ports, on_client, pins) as own:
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
        except OSError, TimeoutError:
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
        scope_id = rest[1] if rest else 0
        zone = f"%{scope_id}" if scope_id else ""
        outcome = await try_tcp(host.partition("%")[0] + zone, port)
        writer.write(outcome.encode())
        await writer.drain()
    except OSError, EOFError, TimeoutError:
        return
    finally:
        writer.close()


def _outcome(error: OSError) -> str:
    if isinstance(error, ConnectionRefusedError):  # On Windows, its errno is EINVAL.
        return "refused"
    return "barred" if error.errno in (errno.EINVAL, errno.EACCES, errno.EPERM) else "unreachable"
