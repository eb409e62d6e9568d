"""Event loop helpers for sockets: wait queues, cooperative yielding and background tasks."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from itertools import cycle
from typing import Any, ClassVar

from covey.util.internals import ResumingFuture

_CHECKS_PER_EVENT = 8
"""The pending items that are examined after an event. A check may also advance its item, as by asking a subscriber for
an acknowledgement, so one alone would make the others wait for their turn."""
_YIELD_INTERVAL = 256
"""One in this many calls yields although it need not wait. A tight loop would otherwise starve other tasks, and
yielding each time would cost more than the call."""


def yield_points() -> Iterator[bool]:
    """Return an endless iterator that is True at every 256th message, when the sender must yield to the event loop.

    Otherwise a sender that never has to wait would starve all other tasks, and never flush its own messages.
    """
    return cycle([False] * (_YIELD_INTERVAL - 1) + [True])


class WaitQueue:
    """A queue of coroutines that wait for one condition and are woken in order of arrival.

    A cancelled coroutine passes its wake-up on.
    """

    __slots__ = ("_error", "_waiters")

    waiter_type: ClassVar[type[asyncio.Future[None]]] = asyncio.Future

    def __init__(self) -> None:
        self._waiters: deque[asyncio.Future[None]] = deque()
        self._error: Exception | None = None

    def __bool__(self) -> bool:
        return bool(self._waiters)

    async def wait(self) -> None:
        """Suspend until woken.

        Cancel: a simultaneous wake-up is passed on to the next coroutine.

        Raises:
            Exception: the error given to `fail`.
        """
        if self._error is not None:
            raise self._error
        waiter = self.waiter_type()
        self._waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled():
                self.wake(1)
            raise
        finally:
            if not waiter.done() or waiter.cancelled():
                try:
                    self._waiters.remove(waiter)
                except ValueError:
                    pass

    def wake(self, count: int) -> None:
        """Wake the first `count` coroutines that are still waiting."""
        waiters = self._waiters
        while waiters and count > 0:
            waiter = waiters[0]
            if not waiter.done():
                waiter.set_result(None)  # After an error, the next call tries again.
                count -= 1
            waiters.popleft()

    def wake_all(self) -> None:
        """Wake all coroutines."""
        self.wake(len(self._waiters))

    def fail(self, error: Exception) -> None:
        """Raise `error` in all coroutines that are waiting now or wait later."""
        self._error = error
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_exception(error)
        self._waiters.clear()


class Pending[T]:
    """The items that a wait has found unfinished. As long as one remains, an event is no reason to search again.

    Args:
        is_pending: returns whether an item is still unfinished.
    """

    def __init__(self, items: Iterable[T], is_pending: Callable[[T], bool]) -> None:
        self._items = deque(items)
        self._is_pending = is_pending

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[T]:
        return iter(self._items)

    def remains(self) -> bool:
        """Examine the next few items, drop the finished ones, and return whether any is left."""
        unfinished: list[T] = []
        while self._items and len(unfinished) < _CHECKS_PER_EVENT:
            item = self._items.popleft()
            if self._is_pending(item):
                unfinished.append(item)
        self._items += unfinished
        return bool(unfinished)

    async def wait(self, changed: WaitQueue) -> None:
        """Wait for an event after which no item is left."""
        await changed.wait()
        while self.remains():
            await changed.wait()


class ResumingQueue(WaitQueue):
    """A `WaitQueue` whose coroutines can also resume immediately."""

    __slots__ = ()

    waiter_type = ResumingFuture

    def resume(self, count: int) -> None:
        """Wake the first `count` coroutines; if no task is running, the first one resumes before this returns."""
        waiters = self._waiters
        while waiters:
            first = waiters.popleft()
            assert isinstance(first, ResumingFuture)
            try:
                if not first.done():
                    if waiters:
                        self.wake(count - 1)
                    first.resume()
                    return
            except MemoryError:
                if not first.done():
                    waiters.appendleft(first)  # The next call tries again.
                raise


class TaskSet:
    """Keeps references to tasks that are started from callbacks, where a TaskGroup cannot be used.

    A task that raises is a bug: it is reported to the loop's exception handler immediately.
    """

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run `coroutine` until it ends or `close` cancels it."""
        task = asyncio.get_running_loop().create_task(coroutine, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._done)
        return task

    def _done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            message = f"task {task.get_name()!r} failed"
            task.get_loop().call_exception_handler({"message": message, "exception": error, "task": task})

    async def close(self) -> None:
        """Cancel every task and wait until all have finished."""
        current = asyncio.current_task()
        while tasks := [task for task in self._tasks if task is not current and not task.done()]:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
