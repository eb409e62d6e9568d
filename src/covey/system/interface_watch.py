"""Detects changes of network interfaces: by notifications on Linux, elsewhere by polling."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Self

from .interface import Interface
from .interfaces import list_interfaces
from .netlink import RECEIVE_SIZE, is_change_notification, subscribe
from .readers import socket_watcher

_DEBOUNCE = 0.1
"""Debounce time in seconds after the first notification, since a new interface causes several."""
_MAX_READS_PER_WAKEUP = 32

_logger = logging.getLogger(__name__)


class InterfaceWatch:
    """Calls `on_change` in the loop's thread, once per burst of changes.

    Args:
        poll_every: seconds between polls, on systems without notifications.
    """

    def __init__(self, on_change: Callable[[], None], poll_every: float = 3.0) -> None:
        self._on_change = on_change
        self._poll_every = poll_every
        self._socket: socket.socket | None = None
        self._pending: asyncio.TimerHandle | None = None
        self._repeat: asyncio.TimerHandle | None = None
        self._seen: list[Interface] = []

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start watching; must be called in a running event loop."""
        try:
            self._socket = subscribe()
        except OSError as error:
            _logger.debug("interfaces are polled every %s s: %s", self._poll_every, error.strerror or error)
            self._seen = list_interfaces()
            self._schedule_poll()
            return
        socket_watcher(asyncio.get_running_loop()).add_reader(self._socket, self._readable)

    def stop(self) -> None:
        """Stop watching; `on_change` is no longer called."""
        self._cancel_repeat()
        if self._pending is not None:
            self._pending.cancel()
            self._pending = None
        if self._socket is not None:
            socket_watcher(asyncio.get_running_loop()).remove_reader(self._socket)
            self._socket.close()
            self._socket = None

    def repeat(self, delay: float = 1.0) -> None:
        """Call `on_change` again after at most `delay` seconds, because it could not handle the change yet."""
        if self._repeat is None:
            self._repeat = asyncio.get_running_loop().call_later(delay, self._report)

    def _report(self) -> None:
        self._cancel_repeat()
        self._on_change()

    def _cancel_repeat(self) -> None:
        if self._repeat is not None:
            self._repeat.cancel()
            self._repeat = None

    def _schedule_poll(self) -> None:
        self._pending = asyncio.get_running_loop().call_later(self._poll_every, self._poll)

    def _poll(self) -> None:
        self._schedule_poll()
        seen = self._seen
        self._seen = list_interfaces()
        if seen != self._seen:
            self._report()

    def _readable(self) -> None:
        assert self._socket is not None
        for _ in range(_MAX_READS_PER_WAKEUP):
            try:
                data = self._socket.recv(RECEIVE_SIZE)
            except BlockingIOError:
                return
            except OSError:
                self._note_change()  # ENOBUFS: notifications were lost
                return
            if is_change_notification(data):
                self._note_change()

    def _note_change(self) -> None:
        if self._pending is None:
            self._pending = asyncio.get_running_loop().call_later(_DEBOUNCE, self._settled)

    def _settled(self) -> None:
        self._pending = None
        self._report()
