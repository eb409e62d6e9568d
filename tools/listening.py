"""Chooses the addresses on which commands listen: loopback by default, or those of `--interface`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial

from covey.discovery.listening import LOOPBACK, AddressFollower, all_addresses
from covey.endpoint import TcpAddress, parse_tcp
from covey.unexpected import keep_running, stop_task


def where_to_serve(place: str) -> TcpAddress:
    """Parse `[ADDRESS:]PORT`; the default address is this machine's loopback.

    Raises:
        EndpointError: the text is invalid.
    """
    place = place if ":" in place else f"{LOOPBACK}:{place}"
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

    # Look the addresses up first, so that all of them work as soon as loopback does.
    find = partial(all_addresses, interfaces)
    first = await asyncio.to_thread(find)
    port = await listen(LOOPBACK, port)
    follower = AddressFollower(find, lambda address: listen(address, port), [LOOPBACK])
    await follower.serve(first)
    task = asyncio.create_task(
        keep_running("the addresses of a listener", follower.run), name="new addresses"
    )
    try:
        yield port
    finally:
        await stop_task(task)
