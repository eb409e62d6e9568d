"""Reports changes of the process's snapshot of the network interfaces, once per burst."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Self

from .interface_snapshot import Subscription

_DEBOUNCE = 0.1
"""Debounce time in seconds after the first notification, since a new interface causes several."""


class InterfaceWatch:
    """Calls `on_change` in the loop's thread, once per burst of changes."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._subscription: Subscription | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start watching in the running loop, unless it has started. Raises OSError if that is impossible."""
        if self._subscription is None:
            self._subscription = Subscription(lambda: self.repeat(_DEBOUNCE))

    def stop(self) -> None:
        """Stop watching; `on_change` is no longer called."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._subscription is not None:
            self._subscription.close()
            self._subscription = None

    def repeat(self, delay: float = 1.0) -> None:
        """Call `on_change` after at most `delay` seconds, because it could not handle the change yet."""
        loop = asyncio.get_running_loop()
        if self._timer is not None:
            if self._timer.when() <= loop.time() + delay:
                return
            self._timer.cancel()
        self._timer = loop.call_later(delay, self._report)

    def _report(self) -> None:
        self._timer = None
        self._on_change()
