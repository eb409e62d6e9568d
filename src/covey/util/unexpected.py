"""Handles unexpected errors: bugs, and exhausted memory or descriptors. They are logged and counted, never swallowed.

The recovery depends on what failed:

- **An independent item is skipped**: a datagram, a record, a message between two nodes, an event (`contained`).
- **An ordered stream is restarted**: the connection is closed and then re-established by the end that connected. Both
  ends compare what was sent with what arrived, so that the loss is counted (`transports/stream.py`).
- **A long-running task is restarted** after a delay (`keep_running`).
- **A task that serves one request ends**, and its waiter is notified (`ContainedTasks`).
"""

import asyncio
import errno
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from types import TracebackType
from typing import Any

from .cycles import cancel_and_release
from .logs import get_logger

_log = get_logger(__name__)
_LOG_INTERVAL = 60.0
"""Minimum interval in seconds between log entries about errors of the same type and location."""
_MAX_KINDS = 256
"""Maximum number of (location, type) pairs that are tracked."""
_MIN_RESTART_DELAY = 0.1
_MAX_RESTART_DELAY = 30.0
"""Bounds of the delay in seconds before a failed task is restarted. The delay doubles each time."""

_error_count = 0
_logged: dict[tuple[str, str], float] = {}


def count() -> int:
    """Return the number of unexpected errors in this process."""
    return _error_count


def note(where: str, error: BaseException) -> None:
    """Count an error, and log it with its traceback unless the same error was logged recently. Never raises.

    Args:
        where: the data that was being handled, such as `a message to the mailbox`.
        error: the exception to count and log.
    """
    global _error_count
    _error_count += 1
    with suppress(MemoryError):
        kind = (where, type(error).__name__)
        now = time.monotonic()
        if now - _logged.get(kind, -_LOG_INTERVAL) < _LOG_INTERVAL:
            return
        if kind not in _logged and len(_logged) >= _MAX_KINDS:
            return
        _logged[kind] = now
        if limit := _exhausted_limit(error):
            _log.error("an error in %s, because %s; covey continues", where, limit)
        else:
            _log.error("unexpected error in %s; covey continues; please report this", where, exc_info=error)


def _exhausted_limit(error: BaseException) -> str:
    """Return the limit of the system that caused an error, which is then no bug; empty if there is none."""
    for cause in (error, error.__cause__):
        if isinstance(cause, OSError) and cause.errno == errno.EMFILE:
            return "this process has reached its limit of open files (ulimit -n)"
        if isinstance(cause, OSError) and cause.errno == errno.ENFILE:
            return "the system has reached its limit of open files"
        if isinstance(cause, RuntimeError) and str(cause) == "can't start new thread":
            return "this process may start no more threads (ulimit -u, or TasksMax in a systemd unit)"
    return ""


class contained:
    """`with contained("a datagram"):` logs an error instead of raising it; cancellation still propagates.

    An instance may be used repeatedly.

    Attributes:
        errors: number of errors so far.
    """

    __slots__ = ("_where", "errors")

    def __init__(self, where: str) -> None:
        self._where = where
        self.errors = 0

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        if not isinstance(error, Exception):
            return False
        self.errors += 1
        note(self._where, error)
        return True


async def keep_running(where: str, work: Callable[[], Awaitable[None]], reset_after: float = 60.0) -> None:
    """Run `work` until it returns; after an unexpected error, restart it after a delay.

    The delay doubles each time, and is reset once `work` has run for `reset_after` seconds.
    """
    delay = _MIN_RESTART_DELAY
    clock = asyncio.get_running_loop().time
    while True:
        started_at = clock()
        with contained(where):
            await work()
            return
        if clock() > started_at + reset_after:
            delay = _MIN_RESTART_DELAY
        await asyncio.sleep(delay)
        delay = min(2 * delay, _MAX_RESTART_DELAY)


async def stop_task(task: asyncio.Task[Any]) -> None:
    """Cancel a task and wait for it to finish; if it had already failed, log the error.

    Cancel: still waits, because the caller may go on to close what the task uses. A second cancellation ends the wait.
    """
    cancel_and_release(task)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise
    if not task.cancelled() and (error := task.exception()) is not None:
        note(task.get_name(), error)


async def run_until_one_ends[T](*coroutines: Coroutine[Any, Any, T]) -> T:
    """Run coroutines concurrently until one of them ends; then cancel the others, and return its result.

    Use this instead of a `TaskGroup` where the caller retries after an error. A group that is cancelled while one of
    its tasks fails raises only that error, so the caller would retry forever.
    """
    tasks = [asyncio.create_task(coro, name=getattr(coro, "__qualname__", None)) for coro in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            cancel_and_release(task)
        await asyncio.gather(*tasks, return_exceptions=True)
    try:
        # This raises the error of any that has ended.
        results = [task.result() for task in tasks if task in done]
    finally:
        del task, tasks, done  # The error's traceback has this frame, which would form a cycle with its task.
    return results[0]


class ContainedTasks(asyncio.TaskGroup):
    """A task group that keeps running when a task fails; the error is logged.

    Its exit cancels the remaining tasks and all later ones, because a callback may start one for a closed owner.
    """

    def __init__(self) -> None:
        super().__init__()
        self._unfinished: set[asyncio.Task[Any]] = set()
        self._is_closing = False

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_closing = True
        for task in self._unfinished:
            if not task.cancelling():  # A second cancellation would interrupt its cleanup.
                task.cancel()
        await super().__aexit__(kind, error, trace)

    def create_task(self, coro: Any, *, name: str | None = None, **options: Any) -> asyncio.Task[Any]:
        """Start a task; its result is None if it fails."""
        if self._is_closing:  # A finished group raises, and the loop may end before a done callback runs.
            task = asyncio.Task(coro, name=name)  # The program's task factory might start it eagerly.
            task.cancel()
            return task
        task = super().create_task(_contain(coro), name=name, **options)
        task.add_done_callback(lambda _: coro.close())  # The task may be cancelled before it starts.
        self._unfinished.add(task)
        task.add_done_callback(self._unfinished.discard)
        return task


async def _contain(work: Any) -> Any:
    with contained(work.__qualname__):
        return await work
