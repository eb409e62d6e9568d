"""Chooses the addresses on which commands listen: loopback by default, or those of `--interface`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

from covey.discovery.interfaces import routable_addresses
from covey.endpoint import TcpAddress, parse_tcp
from covey.errors import ResourceError
from covey.unexpected import keep_running, stop_task

_log = logging.getLogger(__name__)
_POLL_INTERVAL = 2.0
_LOOPBACK = "127.0.0.1"


def where_to_serve(place: str) -> TcpAddress:
    """Parse `[ADDRESS:]PORT`; the default address is this machine's loopback.

    Raises:
        EndpointError: the text is invalid.
    """
    place = place if ":" in place else f"{_LOOPBACK}:{place}"
    return parse_tcp(f"tcp://{place}", for_bind=True)


@asynccontextmanager
async def listening(
    listen: Callable[[str | None, int], Awaitable[int]], interfaces: Sequence[str], port: int
) -> AsyncIterator[int]:
    """Listen on loopback and on the current and future addresses of some interfaces; yield the port.

    Args:
        listen: takes an address, or None for all, and a port; returns the bound port.
        interfaces: names or addresses; empty for all.
        port: 0 for any free port.

    Raises:
        ResourceError: the port is in use.
    """
    if not interfaces:
        yield await listen(None, port)
        return

    async def find_addresses() -> Sequence[str]:
        return (await asyncio.to_thread(routable_addresses, interfaces))[0]

    # Look the addresses up first, so that all of them work as soon as loopback does.
    first = await find_addresses()
    port = await listen(_LOOPBACK, port)
    served = {_LOOPBACK}
    failed = set[str]()

    async def add_new(addresses: Sequence[str]) -> None:
        for address in addresses:
            try:
                if address not in served:
                    await listen(address, port)
                    served.add(address)
            except ResourceError as error:
                # The next poll retries, because a new IPv6 address is unusable for a moment.
                if address not in failed:
                    _log.warning("cannot listen on %s yet: %s", address, error)
                failed.add(address)

    async def follow() -> None:
        while True:
            await asyncio.sleep(_POLL_INTERVAL)
            await add_new(await find_addresses())

    await add_new(first)
    task = asyncio.create_task(keep_running("the addresses of a listener", follow), name="new addresses")
    try:
        yield port
    finally:
        await stop_task(task)
