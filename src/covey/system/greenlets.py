"""Cooperates with gevent, if it has patched the standard library.

gevent's queues and sockets belong to one thread. So the application's code runs in greenlets of the main thread, and
covey's own background work in native threads (`native.py`).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from importlib import import_module
from types import TracebackType
from typing import Any, Self

from covey.native import is_patched, native, start_thread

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
