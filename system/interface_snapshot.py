"""The one snapshot of the network interfaces that all threads and event loops of a process share.

It exists as long as something subscribes to it, as every node does. Linux keeps it current with notifications, which
arrive on one socket. Every loop with a subscriber watches that socket, so a loop that is blocked delays no other. Other
systems are polled. Without a subscriber, no descriptor stays open, and each caller asks the system itself.
"""

import asyncio
import os
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import copy_context
from math import inf
from typing import Protocol

from msgspec.structs import astuple

from covey.util.forked import close_in_children
from covey.util.logs import get_logger
from covey.util.native import native

from .interface_record import Interface
from .netlink import subscribe
from .readers import socket_watcher

_DEBOUNCE = 0.1
"""Seconds between the first notification and the report, since a new interface causes several."""
_POLL_INTERVAL = 3.0
"""Seconds between polls, on systems without notifications. A new address is noticed this much later, which leaves time
to find peers again within 10 s."""
_MAX_AGE = 0.5
"""Seconds for which those systems' list is reused, so that all who react to one event share it."""
_BURST_TIME = 0.25
"""Seconds after a step in which a loop counts as following a burst of changes. Readers then leave the rest of the burst
to that loop, which works in short steps, instead of blocking for all of it."""
_LARGE_BURST = 32
"""Changes after which readers get the rows of the last report. A new container causes about ten. Otherwise, each
reader would build the rows again, which takes milliseconds for 500 interfaces."""

_logger = get_logger(__name__)


class InterfaceTable(Protocol):
    """The interfaces of a network namespace."""

    version: int
    """Increases when the rows may have changed."""
    latest: tuple[Interface, ...] | None
    """The rows that were built last, even if they are outdated; None after a failure."""

    def rows(self, *, may_lag: bool) -> tuple[Interface, ...]:
        """Return the current rows, as the same object until they change. Raises OSError if they cannot be read.

        Args:
            may_lag: whether a backlog of changes may be left to `step`.
        """
        ...

    def step(self, *, may_ask: bool) -> bool:
        """Look for changes for a short time, and return whether more work may remain.

        Args:
            may_ask: False if this thread is in another namespace, which would answer any request.
        """
        ...

    def prepare(self) -> Iterator[None]:
        """Do the work of the next call of `rows` in advance, and yield after each part of it."""
        ...


def read_interfaces() -> list[Interface]:
    """Ask the system for all interfaces. Raises OSError if it cannot list them."""
    if sys.platform == "win32":
        from .windows_interfaces import list_adapters

        return list_adapters()
    if sys.platform == "linux" or sys.platform == "android":
        from .linux_interfaces import list_links

        return list_links()
    from .bsd_interfaces import list_devices

    return list_devices()


class _PolledTable:
    """Implements `InterfaceTable` without notifications."""

    def __init__(self) -> None:
        self.version = 0
        self.latest: tuple[Interface, ...] | None = None  # A poll is one change, so there are no bursts.
        self._rows = tuple(read_interfaces())
        self._read_at = time.monotonic()

    def rows(self, *, may_lag: bool = False) -> tuple[Interface, ...]:
        if time.monotonic() >= self._read_at + _MAX_AGE:
            rows = tuple(read_interfaces())
            self._read_at = time.monotonic()
            if list(map(astuple, rows)) != list(map(astuple, self._rows)):
                self._rows = rows
                self.version += 1
        return self._rows

    def step(self, *, may_ask: bool) -> bool:
        if may_ask:
            with suppress(OSError):  # The next poll tries again.
                self.rows()
        return False

    def prepare(self) -> Iterator[None]:
        return iter(())


class ChangeListener:
    """Calls a function in the running loop's thread after each burst of changes, until it is closed.

    Raises:
        OSError: the interfaces cannot be watched.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._context = copy_context()
        self._loop = asyncio.get_running_loop()
        with _lock:
            namespace = _current_namespace()
            snapshot = _snapshots.get(namespace) or _Snapshot(namespace)
            self._follower = snapshot.followers.get(self._loop) or _Follower(snapshot, self._loop)
            self._follower.subscriptions.append(self)

    def close(self) -> None:
        """Stop the calls. This must run in the loop's thread."""
        with _lock:
            if self in self._follower.subscriptions:
                self._follower.subscriptions.remove(self)
                if not self._follower.subscriptions:
                    self._follower.close()

    def notify(self) -> None:
        """Schedule a call."""
        self._loop.call_soon(self._call, context=self._context)

    def _call(self) -> None:
        if self in self._follower.subscriptions:
            self._on_change()


class _Snapshot:
    """The table of one network namespace, and the loops that follow it. Callers hold `_lock`."""

    def __init__(self, namespace: object) -> None:
        self.namespace = namespace
        self.socket, self.table = _open_table()
        self.followers: dict[asyncio.AbstractEventLoop, _Follower] = {}
        self._reported_version = self.table.version
        self._stepped_at = -inf
        self._version_before_burst = self.table.version
        _snapshots[namespace] = self

    def rows(self) -> tuple[Interface, ...]:
        is_in_burst = self._is_in_burst()
        is_burst_large = is_in_burst and self.table.version > self._version_before_burst + _LARGE_BURST
        if is_burst_large and self.table.latest is not None:
            return self.table.latest
        try:
            return self.table.rows(may_lag=is_in_burst)
        finally:
            self._report()

    def _is_in_burst(self) -> bool:
        return time.monotonic() < self._stepped_at + _BURST_TIME

    def step(self) -> bool:
        """Look for changes for a short time, and return whether more work may remain."""
        is_at_home = _current_namespace() == self.namespace
        if not self._is_in_burst():
            self._version_before_burst = self.table.version
        if is_at_home:
            self._stepped_at = time.monotonic()
        has_more = self.table.step(may_ask=is_at_home)
        if not has_more:
            self._report()
        return has_more

    def forget(self, loop: asyncio.AbstractEventLoop) -> None:
        """Forget a loop, and end the snapshot if it was the last."""
        self.followers.pop(loop).subscriptions.clear()
        if not self.followers:
            del _snapshots[self.namespace]
            if self.socket is not None:
                self.socket.close()

    def _report(self) -> None:
        if self._reported_version == self.table.version:
            return
        self._reported_version = self.table.version
        for loop, follower in list(self.followers.items()):
            if loop.is_closed():  # The program has not closed its node.
                self.forget(loop)
            else:
                follower.wake()


class _Follower:
    """Keeps a snapshot current from one event loop, and notifies the subscribers in that loop."""

    def __init__(self, snapshot: _Snapshot, loop: asyncio.AbstractEventLoop) -> None:
        self.subscriptions: list[ChangeListener] = []
        self._snapshot = snapshot
        self._loop = loop
        self._context = copy_context()
        self._next_step: asyncio.Handle | None = None
        self._next_report: asyncio.Handle | None = None
        if snapshot.socket is None:
            self._next_step = loop.call_later(_POLL_INTERVAL, self._step)
        else:
            socket_watcher(loop).add_reader(snapshot.socket, self._step)
        snapshot.followers[loop] = self

    def close(self) -> None:
        for handle in (self._next_step, self._next_report):
            if handle is not None:
                handle.cancel()
        if self._snapshot.socket is not None:
            socket_watcher(self._loop).remove_reader(self._snapshot.socket)
        self._snapshot.forget(self._loop)

    def wake(self) -> None:
        """Report a change, from any thread."""
        with suppress(RuntimeError):  # The loop has just been closed.
            self._loop.call_soon_threadsafe(self._debounce, context=self._context)

    def _step(self) -> None:
        if self._next_step is not None:
            self._next_step.cancel()
        with _lock:
            if not self.subscriptions:
                return
            has_more = self._snapshot.step()
        if has_more:
            self._next_step = self._loop.call_soon(self._step)
        elif self._snapshot.socket is None:
            self._next_step = self._loop.call_later(_POLL_INTERVAL, self._step)

    def _debounce(self) -> None:
        if self.subscriptions and self._next_report is None:
            self._next_report = self._loop.call_later(_DEBOUNCE, self._report, self._snapshot.table.prepare())

    def _report(self, preparation: Iterator[None]) -> None:
        """Notify the subscribers once the rows that they will ask for are ready. Each step gets its own iteration."""
        with _lock, suppress(StopIteration):
            if _current_namespace() == self._snapshot.namespace:
                next(preparation)
                self._next_report = self._loop.call_soon(self._report, preparation)
                return
        self._next_report = None
        for subscription in self.subscriptions:
            subscription.notify()


def _open_table() -> tuple[socket.socket | None, InterfaceTable]:
    """Return a table, and the socket that becomes readable when it changes, if there is one."""
    if sys.platform == "linux":
        from .linux_interfaces import LinkTable

        try:
            notifications = subscribe()
        except OSError as error:
            _logger.debug("interfaces are polled every %s s: %s", _POLL_INTERVAL, error.strerror or error)
        else:
            close_in_children(notifications)
            return notifications, LinkTable(notifications)
    return None, _PolledTable()


def _current_namespace() -> object:
    """Return what identifies this thread's network. On Linux, each thread can enter a namespace of its own."""
    if sys.platform == "linux":
        with suppress(OSError):
            return os.stat("/proc/thread-self/ns/net").st_ino
    return None


def current_rows() -> tuple[Interface, ...]:
    """Return the interfaces as they are now. Raises OSError if the system cannot list them."""
    with _lock:
        if (snapshot := _snapshots.get(_current_namespace())) is not None:
            return snapshot.rows()
    return tuple(read_interfaces())


def _after_fork_in_child() -> None:
    global _lock
    _lock = native("_thread", "RLock")()
    # The parent's loops must not be touched, because the child shares their selectors.
    for snapshot in _snapshots.values():
        for follower in snapshot.followers.values():
            follower.subscriptions.clear()
    _snapshots.clear()


_snapshots: dict[object, _Snapshot] = {}
_lock = native("_thread", "RLock")()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
