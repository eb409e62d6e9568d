"""Reports changes of the process's snapshot of the network interfaces, once per burst."""

import asyncio
from collections.abc import Callable
from typing import Self

from .interface_snapshot import ChangeListener


class InterfaceWatch:
    """Calls `on_change` in the loop's thread, once per burst of changes."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._subscription: ChangeListener | None = None
        self._repeat: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start watching in the running loop, unless it has started. Raises OSError if that is impossible."""
        if self._subscription is None:
            self._subscription = ChangeListener(self._report)

    def stop(self) -> None:
        """Stop watching; `on_change` is no longer called."""
        self._cancel_repeat()
        if self._subscription is not None:
            self._subscription.close()
            self._subscription = None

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
