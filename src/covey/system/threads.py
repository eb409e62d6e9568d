"""Runs application code that may block in daemon threads.

There is no pool: calls waiting for each other could exhaust it, and a hung call must not keep the process from
exiting.
"""

from __future__ import annotations

import asyncio
import contextvars
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Generic, Self, TypeVar

T = TypeVar("T")
_END: Any = object()


def run_in_thread(function: Callable[[], T], name: str) -> asyncio.Future[T]:
    """Call a function in a new thread. Cancelling the returned future does not stop it."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    _start(partial(_complete, future, function), name)
    return future


class ThreadedIterator(Generic[T]):
    """Reads an iterator that may block, one item per request and always in the same thread."""

    def __init__(self, items: Iterator[T], name: str) -> None:
        self._items = items
        self._name = name
        self._requests: SimpleQueue[asyncio.Future[T] | None] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if self._requests is None:
            self._requests = SimpleQueue()
            _start(partial(_serve, self._requests, self._items), self._name)
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._requests.put(future)
        item = await future
        if item is _END:
            raise StopAsyncIteration
        return item

    def close(self) -> None:
        """Let the thread end after its current read."""
        if self._requests is not None:
            self._requests.put(None)


def _serve(requests: SimpleQueue[asyncio.Future[T] | None], items: Iterator[T]) -> None:
    # The iterator may read `sys.stdin.buffer`. Python aborts at exit if it finalizes that stream during a read.
    _stdin = sys.stdin
    while (future := requests.get()) is not None:
        _complete(future, lambda: next(items, _END))


def _start(target: Callable[[], None], name: str) -> None:
    threading.Thread(target=contextvars.copy_context().run, args=(target,), name=name, daemon=True).start()


def _complete(future: asyncio.Future[T], function: Callable[[], T]) -> None:
    """Call a function, and pass its outcome to a future in the event loop's thread."""
    try:
        resolve = partial(future.set_result, function())
    except BaseException as error:
        resolve = partial(future.set_exception, _for_future(error))

    def finish() -> None:
        if not future.done():
            resolve()

    loop = future.get_loop()
    # The loop of covey.blocking has no thread of its own, and `post` avoids waiting for one.
    post = getattr(loop, "post", loop.call_soon_threadsafe)
    with suppress(RuntimeError):  # The loop is closed, so nothing is waiting.
        post(finish)


def _for_future(error: BaseException) -> Exception:
    """Wrap the exceptions that a future rejects, or that would stop the event loop."""
    if isinstance(error, Exception) and not isinstance(error, StopIteration):
        return error
    wrapped = RuntimeError(f"{type(error).__name__} in a function that covey called")
    wrapped.__cause__ = error
    return wrapped
