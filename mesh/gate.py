"""A gate that opens once, for work that must wait until then."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Gate:
    """Like `asyncio.Event`, but it stays open, and it can also resume work that has no task."""

    def __init__(self, *, is_open: bool = True) -> None:
        self.is_open = is_open
        self._opened = asyncio.Event()
        self._callbacks: list[Callable[[], None]] = []

    def open(self) -> None:
        """Open the gate, and resume all that waits for it."""
        self.is_open = True
        self._opened.set()
        while self._callbacks:
            self._callbacks.pop(0)()

    def when_open(self, callback: Callable[[], None]) -> None:
        """Call a function as soon as the gate is open."""
        if self.is_open:
            callback()
        else:
            self._callbacks.append(callback)

    async def wait(self) -> None:
        """Wait until the gate is open."""
        if not self.is_open:
            await self._opened.wait()
