"""Waits for work that goes on if its waiter is cancelled."""

import asyncio
from collections.abc import Awaitable


async def shielded[T](work: Awaitable[T]) -> T:
    """Like `asyncio.shield`, but do not log an error that comes after the cancellation.

    asyncio prints its traceback even if another waiter handles the error, or the result no longer matters.
    """
    future = asyncio.ensure_future(work)
    if not future.done():
        future.add_done_callback(_mark_as_retrieved)
        await asyncio.wait([future])
    return future.result()


def _mark_as_retrieved[T](future: asyncio.Future[T]) -> None:
    if not future.cancelled():
        future.exception()
