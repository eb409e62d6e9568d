"""Follows the machine's interfaces, and keeps a node's ports open on the addresses of the configured ones."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from .ports import Ports

_DELAY = 1.0
"""Seconds before watching starts, so that discovery is not delayed, and before a failed step is retried."""


class AddressWatch:
    """Binds `ports` to each new address of `interfaces` and then calls `on_new_address`, until `stop`.

    `on_change` is called after every change of any interface.
    """

    def __init__(
        self,
        ports: Ports,
        interfaces: Sequence[str],
        on_new_address: Callable[[], None],
        on_change: Callable[[], None],
    ) -> None:
        self._ports = ports
        self._interfaces = interfaces
        self._on_new_address = on_new_address
        self._on_change = on_change
        self._cleanup = ExitStack()
        self._schedule(self._start)

    def stop(self) -> None:
        """Stop watching, and cancel pending retries."""
        self._cleanup.close()

    def _schedule(self, step: Callable[[], None]) -> None:
        self._cleanup.callback(asyncio.get_running_loop().call_later(_DELAY, step).cancel)

    def _start(self) -> None:
        from covey.system.interface_watch import InterfaceWatch

        watch = InterfaceWatch(self._update)
        try:
            watch.start()
        except OSError:  # The process is out of file descriptors.
            self._schedule(self._start)
            return
        self._cleanup.callback(watch.stop)
        self._update()  # An address may have changed since the node started.

    def _update(self) -> None:
        self._on_change()
        try:
            has_new = bool(self._interfaces) and self._ports.update_addresses(self._interfaces)
        except (OSError, MemoryError):  # The process is out of file descriptors or memory.
            self._schedule(self._update)
            return
        if has_new:
            self._on_new_address()
