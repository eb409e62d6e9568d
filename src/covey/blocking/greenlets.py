"""Lets other greenlets run while one waits for covey, if gevent has patched the standard library.

A greenlet never leads the event loop: gevent could switch away from it while it holds the loop's lock. It waits in
gevent's hub instead, and the helper thread runs the loop.
"""

from __future__ import annotations

from importlib import import_module
from types import TracebackType
from typing import Self

from covey.native import is_patched, native

from .signals import signals

_get_ident = native("_thread", "get_ident")


def can_switch() -> bool:
    """Return whether the caller is a greenlet of the main thread that may wait in gevent's hub."""
    if not is_patched() or _get_ident() != signals.main:
        return False
    gevent = import_module("gevent")
    return gevent.getcurrent() is not gevent.get_hub()


class Gate:
    """Suspends a greenlet until any thread releases it."""

    def __enter__(self) -> Self:
        self._event = import_module("gevent.event").Event()
        self._watcher = import_module("gevent").get_hub().loop.async_()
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
