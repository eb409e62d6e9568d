"""Does the blocking work on one file, such as a database, outside the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import TypeVar

T = TypeVar("T")


class FileThread:
    """Runs calls in order, so that the file closes only after the work of a caller that was cancelled."""

    def __init__(self, name: str) -> None:
        self._cleanup = ExitStack()
        self._executor = ThreadPoolExecutor(1, name)

    async def open(self, call: Callable[[ExitStack], T]) -> T:
        """Open the file. `call` adds what `close` must run to its argument, because its result may never be read."""
        return await self.run(call, self._cleanup)

    async def run(self, call: Callable[..., T], *arguments: object) -> T:
        """Call a function in the thread. Cancel: a call that has started runs to its end."""
        try:
            future = asyncio.get_running_loop().run_in_executor(self._executor, call, *arguments)
        except RuntimeError:  # The interpreter is shutting down, and the thread accepts no more work.
            return call(*arguments)
        return await future

    async def close(self) -> None:
        """Close the file and end the thread. Cancel: still waits, so that the file can be opened again."""
        try:  # Not a task, which the end of `asyncio.run` could cancel before it starts.
            closing = asyncio.get_running_loop().run_in_executor(self._executor, self._cleanup.close)
        except RuntimeError:  # The interpreter is shutting down.
            self._cleanup.close()
            return
        closing.add_done_callback(lambda _: self._executor.shutdown(wait=False))
        try:
            await asyncio.wait([closing])
        finally:
            await asyncio.shield(closing)
