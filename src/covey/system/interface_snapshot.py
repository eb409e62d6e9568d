"""The one snapshot of the network interfaces that all threads and event loops of a process share.

It exists as long as something subscribes to it, as every node does. Linux keeps it current with notifications, which
arrive on one socket. Every loop with a subscriber watches that socket, so a loop that is blocked delays no other. Other
systems are polled. Without a subscriber, no descriptor stays open, and each caller reads the interfaces anew.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Protocol

from msgspec.structs import astuple

from covey.forked import close_in_children
from covey.native import native

from .interface import Interface
from .netlink import subscribe
from .readers import socket_watcher

_POLL_INTERVAL = 3.0
"""Seconds between polls, on systems without notifications."""
_MAX_AGE = 0.5
"""Seconds for which those systems' list is reused, so that all who react to one event share it."""

_logger = logging.getLogger(__name__)


class InterfaceTable(Protocol):
    """The interfaces of a network namespace."""

    version: int
    """Increases when the rows may have changed."""

    def rows(self) -> tuple[Interface, ...]:
        """Return the current rows, as the same object until they change. Raises OSError if they cannot be read."""
        ...

    def step(self, *, may_ask: bool) -> bool:
        """Look for changes for a short time, and return whether more work may remain.

        Args:
            may_ask: False if this thread is in another namespace, which would answer any request.
        """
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
        self._rows = tuple(read_interfaces())
        self._read_at = time.monotonic()

    def rows(self) -> tuple[Interface, ...]:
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


class Subscription:
    """Calls a function in the running loop's thread after each change, until it is closed.

    Raises:
        OSError: the interfaces cannot be watched.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        self.loop = asyncio.get_running_loop()
        self._on_change = on_change
        self._context: Context = copy_context()
        self._is_open = True
        with _lock:
            namespace = _current_namespace()
            self._snapshot = _snapshots.get(namespace) or _Snapshot(namespace)
            self._snapshot.add(self)

    def close(self) -> None:
        """Stop the calls. This must run in the loop's thread."""
        self._is_open = False
        with _lock:
            self._snapshot.remove(self)

    def notify(self) -> None:
        """Schedule a call, from any thread. Raises RuntimeError if the loop is closed."""
        self.loop.call_soon_threadsafe(self._call, context=self._context)

    def _call(self) -> None:
        if self._is_open:
            self._on_change()


class _Snapshot:
    """The table of one network namespace, with its subscribers. Callers hold `_lock`."""

    def __init__(self, namespace: object) -> None:
        self._namespace = namespace
        self._socket, self._table = _open_table()
        self._reported_version = self._table.version
        self._subscriptions: dict[asyncio.AbstractEventLoop, list[Subscription]] = {}
        self._timers: dict[asyncio.AbstractEventLoop, asyncio.Handle] = {}
        """Each loop's next poll, or its next step of unfinished work."""
        _snapshots[namespace] = self

    def rows(self) -> tuple[Interface, ...]:
        try:
            return self._table.rows()
        finally:
            self._report()

    def add(self, subscription: Subscription) -> None:
        loop = subscription.loop
        if loop not in self._subscriptions:
            if self._socket is None:
                self._timers[loop] = loop.call_later(_POLL_INTERVAL, self._update, loop)
            else:
                socket_watcher(loop).add_reader(self._socket, self._update, loop)
        self._subscriptions.setdefault(loop, []).append(subscription)

    def remove(self, subscription: Subscription) -> None:
        loop = subscription.loop
        subscriptions = self._subscriptions.get(loop, [])
        if subscription not in subscriptions:
            return
        subscriptions.remove(subscription)
        if not subscriptions:
            self._cancel_timer(loop)
            if self._socket is not None:
                socket_watcher(loop).remove_reader(self._socket)
            self._forget(loop)

    def abandon(self) -> None:
        """Forget all subscribers without touching their loops, whose selectors a child shares with its parent."""
        self._subscriptions.clear()

    def _forget(self, loop: asyncio.AbstractEventLoop) -> None:
        del self._subscriptions[loop]
        self._timers.pop(loop, None)
        if not self._subscriptions:
            del _snapshots[self._namespace]
            if self._socket is not None:
                self._socket.close()

    def _cancel_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        if (timer := self._timers.pop(loop, None)) is not None:
            timer.cancel()

    def _update(self, loop: asyncio.AbstractEventLoop) -> None:
        with _lock:
            if loop not in self._subscriptions:
                return
            self._cancel_timer(loop)
            if self._table.step(may_ask=_current_namespace() == self._namespace):
                self._timers[loop] = loop.call_soon(self._update, loop)
                return
            if self._socket is None:
                self._timers[loop] = loop.call_later(_POLL_INTERVAL, self._update, loop)
            self._report()

    def _report(self) -> None:
        if self._reported_version == self._table.version:
            return
        self._reported_version = self._table.version
        for loop, subscriptions in list(self._subscriptions.items()):
            try:
                for subscription in subscriptions:
                    subscription.notify()
            except RuntimeError:  # The program has closed the loop without closing its node.
                self._forget(loop)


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
    for snapshot in _snapshots.values():
        snapshot.abandon()
    _snapshots.clear()


_snapshots: dict[object, _Snapshot] = {}
_lock = native("_thread", "RLock")()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
