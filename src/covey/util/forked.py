"""Makes `os.fork` safe at any moment.

A child has only the thread that forked. Whatever another thread had locked stays locked in the child, such as a module
that it was importing. So a fork first waits until no other thread is in the middle of covey's work.

The child then closes covey's sockets. The kernel keeps a connection open as long as any process has its socket, so
peers would not notice that a process was killed while one of its children is still running.
"""

import os
import socket
from collections.abc import Callable, Iterable
from importlib import import_module
from time import monotonic
from types import FrameType, ModuleType
from typing import Any
from weakref import WeakSet

from covey.util.internals import innermost_frames
from covey.util.native import native

_TIMEOUT = 10.0
"""Seconds that a fork waits for imports. The other thread may be waiting for a module that this one is importing."""
_LOCK_TIMEOUT = 2.0
"""Seconds that a fork waits for each lock. A lock is held only briefly, unless its holder waits for the forking thread,
which must then go on without it."""
_POLL_INTERVAL = 0.002
"""Seconds between checks whether the imports have ended. No event signals that, and the fork waits for it."""
_get_ident = native("_thread", "get_ident")

_sockets: WeakSet[socket.socket] = WeakSet()
_lock_sources: list[Callable[[], Iterable[Any]]] = []
_held: dict[int, list[Any]] = {}
"""The locks that each forking thread has acquired."""
_import_gate = native("_thread", "RLock")()
"""Held during a fork, so that no further import starts."""
_importing: set[int] = set()
"""The threads that have passed the gate."""


def close_in_children(sock: socket.socket) -> None:
    """Close `sock` in every child that this process forks from now on."""
    _sockets.add(sock)


def hold_during_fork(get_locks: Callable[[], Iterable[Any]]) -> None:
    """Acquire some reentrant locks, in order, before each fork. The child must replace them."""
    _lock_sources.append(get_locks)


def import_between_forks(name: str) -> ModuleType:
    """Import a module in the background. Forks and the import wait for each other."""
    with _import_gate:  # Holding it any longer would make event loops wait for each other's imports.
        _importing.add(_get_ident())
    try:
        return import_module(name)
    finally:
        _importing.discard(_get_ident())


def _is_importing(frame: FrameType | None) -> bool:
    """Return whether the thread with this innermost frame is in one of the imports inside covey's functions."""
    is_in_import = False
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if is_in_import and module.startswith("covey."):
            return True
        if module.startswith("importlib"):
            is_in_import = True
        frame = frame.f_back
    return False


def _before_fork() -> None:
    this_thread = _get_ident()
    held: list[Any] = []
    _held[this_thread] = held
    locks = [lock for get_locks in _lock_sources for lock in get_locks()]
    for lock in [*locks, _import_gate]:
        if lock.acquire(timeout=_LOCK_TIMEOUT):
            held.append(lock)  # noqa: PERF401 - Ctrl-C must not lose the list.
    deadline = monotonic() + _TIMEOUT
    while monotonic() < deadline:
        others = [frame for thread, frame in innermost_frames().items() if thread != this_thread]
        if _importing <= {this_thread} and not any(map(_is_importing, others)):
            return
        native("time", "sleep")(_POLL_INTERVAL)


def _after_fork_in_parent() -> None:
    for lock in reversed(_held.pop(_get_ident(), [])):
        lock.release()


def _after_fork_in_child() -> None:
    global _import_gate
    _import_gate = native("_thread", "RLock")()
    _held.clear()
    _importing.clear()
    for sock in list(_sockets):
        sock.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child
    )
