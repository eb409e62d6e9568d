"""Finds the machine that invites by a code, and connects to it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from covey.discovery.mdns.browse import browse
from covey.discovery.mdns.service import Service
from covey.errors import CoveyError

from .code import Code
from .invitation import SERVICE_TYPE
from .line import CodeLine
from .seeds import join_at

_CONNECT_TIMEOUT = 2.0
"""Seconds for each address of the inviting machine."""
_EXCHANGE_TIMEOUT = 60.0


class NobodyInvites(CoveyError):
    """No machine that invites by this code could be reached."""


@asynccontextmanager
async def connected(
    code: Code, interfaces: tuple[str, ...], seed: str = "", timeout: float = 10.0
) -> AsyncIterator[CodeLine]:
    """Connect to the machine that invites by a code.

    Args:
        interfaces: names or addresses; empty for all suitable ones.
        seed: a seed at which it waits; empty to look for it on the local network.
        timeout: seconds to search the local network.

    Raises:
        SeedRefused: nobody waits at the seed by the code's number.
        NobodyInvites: no machine announces the code's number, or it cannot be reached.
        InterfaceError: an interface is unknown or unusable.
    """
    if seed:
        reader, writer = await asyncio.open_connection(sock=await join_at(seed, int(code.number)))
    else:
        reader, writer = await _reach(code.number, interfaces, timeout)
    try:
        async with asyncio.timeout(_EXCHANGE_TIMEOUT):
            yield await _handshake(reader, writer, code)
    except TimeoutError:
        raise NobodyInvites("the inviting machine stopped responding; see its output") from None
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def _handshake(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, code: Code) -> CodeLine:
    try:
        return await CodeLine.join(reader, writer, code)
    except (EOFError, ConnectionError):
        raise NobodyInvites("the inviting machine closed the connection; try the same code again") from None


async def _reach(
    number: str, interfaces: tuple[str, ...], timeout: float
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    unreached = ""
    try:
        async with asyncio.timeout(timeout), browse(SERVICE_TYPE, interfaces=interfaces) as events:
            async for event in events:
                service = event.service
                if service.name != number or not service.addresses:
                    continue
                streams = await _connect(service)
                if streams is not None:
                    return streams
                unreached = f"port {service.port} at {' or '.join(service.addresses)}"
    except TimeoutError:
        pass
    if unreached:
        raise NobodyInvites(
            f"the inviting machine cannot be reached: {unreached}; if it has a firewall, open a TCP port there "
            "and run: covey invite --port PORT"
        )
    raise NobodyInvites(
        f"nobody in this network invites by a code that begins with {number}; run `covey invite` on a member"
    )


async def _connect(service: Service) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
    for address in service.addresses:
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(_CONNECT_TIMEOUT):
                return await asyncio.open_connection(address, service.port)
    return None
