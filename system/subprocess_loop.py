"""Runs programs from an event loop that cannot, such as that of `covey.blocking` or Jupyter on Windows."""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from covey.util.shielding import shielded

from .threads import in_thread


async def with_subprocesses[T](work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Await `work()`, in another thread's loop if necessary. It must not use objects of the caller's loop.

    Cancel: cancels the work, and waits for its cleanup.
    """
    if sys.platform == "win32" and isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop):
        return await _in_new_loop(work, asyncio.ProactorEventLoop)
    return await work()


async def _in_new_loop[T](
    work: Callable[[], Coroutine[Any, Any, T]], new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> T:
    cancellation: Future[None] = Future()

    async def work_until_cancelled() -> T:
        task = asyncio.create_task(work())
        cancelled = asyncio.wrap_future(cancellation)
        cancelled.add_done_callback(lambda _: task.cancel())
        try:
            return await task
        finally:
            cancellation.cancel()  # Later, it would schedule a callback in a closed loop.

    def run() -> T:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            return runner.run(work_until_cancelled())

    running: asyncio.Future[T] = in_thread(run)
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        cancellation.cancel()
        await asyncio.gather(running, return_exceptions=True)
        raise
