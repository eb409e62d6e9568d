"""Sockets for tests: connected pairs, and a timeout for everything that is awaited."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any

from covey.messaging.socket import Socket

__all__ = ["TIMEOUT", "connected", "delay_until_next_iteration", "soon"]

TIMEOUT = 60


async def soon[T](what: Awaitable[T]) -> T:
    """Await with a timeout."""
    async with asyncio.timeout(TIMEOUT):
        return await what


def delay_until_next_iteration(socket: Socket) -> None:
    """Let a socket treat all its messages as one burst, however much time passes between them."""
    socket._flusher.due = math.inf


@asynccontextmanager
async def connected[S: Socket, R: Socket](
    binder: S, *connecters: R, endpoint: str = "tcp://127.0.0.1:*"
) -> AsyncIterator[tuple[Any, ...]]:
    """Bind one socket, connect the others and wait until all are connected; close them at the end."""
    try:
        where = await binder.bind(endpoint)
        for connecter in connecters:
            await connecter.connect(where)
        for connecter in connecters:
            await soon(connecter.wait_connected())
        await soon(binder.wait_connected(len(connecters)))
        yield binder, *connecters
    finally:
        for connecter in connecters:
            await connecter.close(0)
        await binder.close(0)
