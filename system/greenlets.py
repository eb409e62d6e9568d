"""Cooperates with gevent, if it has patched the standard library.

gevent's queues and sockets belong to one thread. So the application's code runs in greenlets of the main thread, and
covey's own background work in native threads (`util/native.py`).
"""

import os
from collections.abc import Callable
from importlib import import_module
from traceback import walk_tb
from types import FrameType, TracebackType
from typing import Any, Self

from covey.util.native import is_patched, native, start_thread

_get_ident = native("_thread", "get_ident")
_main_thread: int = _get_ident()
"""gevent has to patch a program from its main thread, and before anything starts other threads."""
_hub: Any = None


def main_hub() -> Any:
    """Return the hub of the main thread. It is None without gevent, and until that thread has called this once."""
    global _hub
    if is_patched() and _get_ident() == _main_thread:
        _hub = import_module("gevent").get_hub()
    return _hub


def can_switch() -> bool:
    """Return whether the caller is a greenlet of the main thread that may wait in gevent's hub."""
    if not is_patched() or _get_ident() != _main_thread:
        return False
    return import_module("gevent").getcurrent() is not main_hub()


def run_hub() -> None:
    """Let gevent's hub and the other greenlets run for a moment. The caller must be a greenlet that `can_switch`."""
    # Without any delay, the hub would not look for events of other threads.
    import_module("gevent").sleep(0.001)


def start_worker(target: Callable[[], object], name: str) -> None:
    """Start a daemon thread for the application's code, or a greenlet under gevent. Any thread may call this."""
    if (hub := main_hub()) is None:
        start_thread(target, name)
    else:
        hub.loop.run_callback_threadsafe(import_module("gevent").spawn, target)


def ordinary_errors() -> tuple[type[BaseException], ...]:
    """Return the exceptions that end only one call of the application's code. gevent's `Timeout` is no `Exception`."""
    return (Exception, import_module("gevent").Timeout) if is_patched() else (Exception,)


def forward_interruption(error: BaseException) -> bool:
    """Raise an exception in the main greenlet if a signal has caused it in a worker; return whether it did.

    Python runs a signal's handler in whichever greenlet is running. A worker's own `sys.exit` ends only its call, as it
    does in a thread.
    """
    if not can_switch():
        return False
    is_exit_by_signal = isinstance(error, SystemExit) and _comes_from_signal_handler(error)
    if not (is_exit_by_signal or isinstance(error, KeyboardInterrupt)):
        return False
    hub = main_hub()
    hub.loop.run_callback(hub.handle_system_error, type(error), error)
    return True


def _comes_from_signal_handler(error: BaseException) -> bool:
    """Recognize a signal's handler by its argument, which is the frame that it has interrupted."""
    for frame, _ in walk_tb(error.__traceback__):
        for value in frame.f_locals.values():
            arguments = value if type(value) is tuple else (value,)
            if FrameType in map(type, arguments):
                return True
    return False


def worker_queue() -> Any:
    """Return a `SimpleQueue` that any thread may fill, and a worker of `start_worker` reads."""
    hub = main_hub()
    return native("queue", "SimpleQueue")() if hub is None else _GreenletQueue(hub)


class _GreenletQueue:
    def __init__(self, hub: Any) -> None:
        self._hub = hub
        self._items = native("queue", "SimpleQueue")()
        self._available = import_module("gevent.lock").Semaphore(0)

    def put(self, item: object) -> None:
        self._items.put(item)
        self._hub.loop.run_callback_threadsafe(self._available.release)

    def get(self, timeout: float | None = None) -> object:
        self._available.acquire(timeout=timeout)
        return self._items.get_nowait()

    def qsize(self) -> int:
        return int(self._items.qsize())


class GreenletWaiter:
    """Suspends a greenlet of the main thread until any thread releases it."""

    def __enter__(self) -> Self:
        self._event = import_module("gevent.event").Event()
        # While this watcher is active, gevent does not take the wait for a deadlock.
        self._watcher = main_hub().loop.async_()
        self._watcher.start(self._event.set)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._watcher.stop()
        self._watcher.close()

    def release(self) -> None:
        """End the wait."""
        self._watcher.send()

    def wait(self, timeout: float | None) -> None:
        """Wait for `release`, for at most `timeout` seconds."""
        self._event.wait(timeout)


def _reset_after_fork() -> None:
    global _main_thread, _hub
    _main_thread = _get_ident()
    _hub = None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
