"""Every private or undocumented name of CPython and asyncio that covey uses, and why nothing public will do.

A new version of Python may change any of them. `tests/util/test_internals.py` has a test for each, and checks that no
other module uses one.
"""

import asyncio
import asyncio.staggered
import dis
import logging
import selectors
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import Context
from types import FrameType
from typing import Any, Final

from covey.util.native import is_patched, native

# -- asyncio

set_running_loop: Final = asyncio._set_running_loop
"""Makes a loop the running one of this thread. Otherwise only `run_forever` does that, at the cost of an iteration."""

running_loop_or_none: Final = asyncio._get_running_loop
"""Returns this thread's running loop, or None. The public function raises instead, which is far slower."""

staggered_race: Final = asyncio.staggered.staggered_race
"""Starts attempts at intervals until one succeeds. `create_connection` does so too, but only with its own sockets."""


def leave_task(loop: asyncio.AbstractEventLoop, task: asyncio.Task[Any]) -> None:
    """Let a running task stop being the current one. Until then, no other loop can run in its thread."""
    asyncio.tasks._leave_task(loop, task)


def enter_task(loop: asyncio.AbstractEventLoop, task: asyncio.Task[Any]) -> None:
    """Undo `leave_task`."""
    asyncio.tasks._enter_task(loop, task)


def cancelling_errors() -> list[BaseException]:
    """Return the exceptions because of which a `TaskGroup` or a `Runner` is cancelling the current task.

    The `CancelledError` does not name them, and they are raised again only after the task has ended.
    """
    exits = (asyncio.TaskGroup.__aexit__.__code__, asyncio.Runner.__exit__.__code__)
    errors: list[BaseException] = []
    for frame in _enclosing_frames():
        for value in list(frame.f_locals.values()):
            # `isinstance` would evaluate the lazy proxies of web frameworks.
            if issubclass(type(value), asyncio.TaskGroup):
                errors += getattr(value, "_errors", None) or ()
            elif frame.f_code in exits and isinstance(value, BaseException):
                errors.append(value)
    return [error for error in errors if not isinstance(error, asyncio.CancelledError)]


def _enclosing_frames() -> Iterator[FrameType]:
    """Yield the frames of this thread's stack, and those of the tasks that wait for the current one."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        yield frame
        frame = frame.f_back
    waiting: list[asyncio.FutureCallGraph] = []
    with suppress(RuntimeError):  # No loop is running, or two tasks wait for each other.
        if graph := asyncio.capture_call_graph():
            waiting += graph.awaited_by
    while waiting:
        graph = waiting.pop()
        # Early releases of Python 3.14 list a task that has ended with None as its frame.
        yield from filter(None, (entry.frame for entry in graph.call_stack))
        waiting += graph.awaited_by


def uses_select(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a loop waits with `select`, which fails for descriptors above 1023."""
    return isinstance(getattr(loop, "_selector", None), selectors.SelectSelector)


def call_reader(key: selectors.SelectorKey) -> None:
    """Call the callback that `add_reader` has set for a key of a loop's selector, unless it was removed.

    Running the loop for that takes a quarter of the CPU time with which a proxy passes on a request.
    """
    handle, _ = key.data
    if not handle.cancelled():
        handle._run()


def subprocess_transport(process: asyncio.subprocess.Process) -> asyncio.SubprocessTransport:
    """Return the transport of a child process, without which its output pipes cannot be closed."""
    return process._transport  # type: ignore[attr-defined, no-any-return]


class ResumingFuture(asyncio.Future[None]):
    """A future whose task can resume immediately instead of in the next event loop iteration.

    It calls the task's wake-up function itself, which asyncio does not document. Without that, a round trip between
    REQ and REP takes a seventh more CPU time.
    """

    _resume: tuple[Callable[[Any], object], Context | None] = lambda _: None, None

    def add_done_callback(
        self, callback: Callable[[Any], object], /, *, context: Context | None = None
    ) -> None:
        """Add a callback, and remember it as the one that resumes the task."""
        self._resume = callback, context
        super().add_done_callback(callback, context=context)

    def resume(self) -> None:
        """Complete the wait. Outside a task, run the waiter up to its next suspension before returning."""
        callback, context = self._resume
        if context is None or asyncio.current_task(self.get_loop()) is not None:
            self.set_result(None)
            return
        self.remove_done_callback(callback)
        try:
            self.set_result(None)
            context.run(callback, self)
        except MemoryError:
            if self.done():
                self.get_loop().call_soon(callback, self, context=context)
            else:
                super().add_done_callback(callback, context=context)
            raise
        except (KeyboardInterrupt, SystemExit) as error:
            self.get_loop().call_soon(_raise, error)  # This stops the loop, not the caller.


def _raise(error: BaseException) -> None:
    raise error


# -- signals and sockets

get_signal_handler: Final[Callable[[int], Any]] = native("_signal", "getsignal")
set_signal_handler: Final[Callable[[int, Any], Any]] = native("_signal", "signal")
"""These are `signal.getsignal` and `signal.signal` without the conversion to enums, which takes most of their time."""


def socket_pair() -> tuple[Any, Any]:
    """Return two connected sockets. Under gevent, even the original `socket.socketpair` returns gevent's."""
    return native("_socket" if is_patched() else "socket", "socketpair")()  # type: ignore[no-any-return]


# -- threads and locks

ThreadLocal: Final[Any] = native("_thread", "_local")
"""The class behind `threading.local`. gevent replaces that name with a class whose data belongs to a greenlet."""


def ownership_test(lock: Any) -> Callable[[], bool]:
    """Return a function that tells whether its caller holds a reentrant lock."""
    return lock._is_owned  # type: ignore[no-any-return]


def holds_logging_lock() -> bool:
    """Return whether this thread holds the lock of the logging module, as inside `logging.config.dictConfig`."""
    return logging._lock._is_owned()  # type: ignore[attr-defined, no-any-return]


def call_without_logging_lock[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call a function with the lock of the logging module released, if this thread holds it.

    `logging.config` holds that lock while it creates and closes handlers, and loggers need it in every thread. So a
    handler that waits for another thread there would wait forever.
    """
    lock = logging._lock  # type: ignore[attr-defined]  # gevent replaces it, so it is looked up each time.
    depth = 0
    try:
        while lock._is_owned():
            depth += 1
            lock.release()
        return function(*arguments)
    finally:
        for _ in range(depth):
            lock.acquire()


# -- threads and frames


def innermost_frames() -> dict[int, FrameType]:
    """Return the frame that each thread is executing, by the thread's identifier."""
    return sys._current_frames()


def handled_exception(thread: int) -> object:
    """Return the exception that another thread is handling, or None."""
    return sys._current_exceptions().get(thread)


def assigned_variable(frame: FrameType) -> str | None:
    """Return the global variable that gets the result of the call that a frame is making. Only its bytecode tells."""
    for instruction in dis.get_instructions(frame.f_code):
        if instruction.offset > frame.f_lasti and instruction.opname != "EXTENDED_ARG":
            return instruction.argval if instruction.opname in ("STORE_NAME", "STORE_GLOBAL") else None
    return None


# -- multiprocessing


def call_at_end_of_child[T](owner: T, function: Callable[[T], object]) -> None:
    """Call `function(owner)` when this process ends, if `multiprocessing` forks it and drops `atexit` hooks."""
    util = sys.modules.get("multiprocessing.util")
    if util is None:
        return

    def add_finalizer(owner: T) -> None:
        util.Finalize(None, lambda: function(owner), exitpriority=0)

    add_finalizer(owner)
    # A child of a fork server imports the main module, and then discards all finalizers.
    util.register_after_fork(owner, add_finalizer)


def inherited_process_settings() -> dict[str, Any]:
    """Return the settings that `multiprocessing` copies to each new process. A fork server passes on nothing else."""
    from multiprocessing import current_process

    return current_process()._config  # type: ignore[attr-defined, no-any-return]


def is_multiprocessing_importing_main() -> bool:
    """Return whether this is a new process of `multiprocessing` that is importing its parent's main module."""
    processes = sys.modules.get("multiprocessing.process")
    return processes is not None and getattr(processes.current_process(), "_inheriting", False)
