"""One timer for a state machine whose next deadline changes often."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class DeadlineTimer:
    """Invokes a callback at or before a deadline. The callback must check which of its timers are due.

    Moving the deadline later costs nothing; the loop's timer is changed only when it moves earlier.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, call: Callable[[], None]) -> None:
        self._loop = loop
        self._call = call
        self._handle: asyncio.TimerHandle | None = None
        self._when = 0.0

    def set(self, deadline: float | None) -> None:
        """Schedule the callback for `deadline` in loop time; None cancels it."""
        if deadline is None:
            self.cancel()
        elif self._handle is None or deadline < self._when:
            if self._handle is not None:
                self._handle.cancel()
            self._when = deadline
            self._handle = self._loop.call_at(deadline, self._fire)

    def cancel(self) -> None:
        """Cancel the pending callback."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _fire(self) -> None:
        self._handle = None
        self._call()
