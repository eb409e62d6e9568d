"""Timer helpers that work with any event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from math import inf


class EarliestTimer:
    """A one-shot timer that keeps its earliest deadline, so that setting it repeatedly never postpones it.

    Args:
        callback: called when the timer is due; it may set the timer again.
        tolerance: seconds after its deadline at which the timer counts as late.

    Attributes:
        handle: the loop's timer; None while no time is set.
    """

    def __init__(self, callback: Callable[[], None], tolerance: float = inf) -> None:
        self.handle: asyncio.TimerHandle | None = None
        self._callback = callback
        self._tolerance = tolerance
        self._due = self._late_at = -inf
        self._is_cancelled = False

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()  # The timer's owner may be created before the loop runs.

    def set(self, due: float) -> None:
        """Schedule the callback at a loop time, unless an earlier one is set. Infinity means never."""
        if self.handle is not None and self._due > due:
            self.handle.cancel()
            self.handle = None
        if self.handle is None and due < inf and not self._is_cancelled:
            self.handle, self._due = self._loop.call_at(due, self._expire), due

    def move(self, due: float) -> None:
        """Like `set`, but also postpone the callback, unless it is already due."""
        handle = self.handle
        if handle is not None and due == self._due:
            return
        now = self._loop.time()
        if handle is not None and due > self._due > now:
            handle.cancel()
            self.handle = None
        self.set(max(due, now))

    def cancel(self) -> None:
        """Cancel the timer until `reset`, because its owner's last events may try to set it again."""
        self._is_cancelled = True
        if self.handle is not None:
            self.handle.cancel()

    def reset(self) -> None:
        """Return to the initial state, for an owner that starts again."""
        self.cancel()
        self.handle, self._is_cancelled = None, False

    def was_late(self, within: float) -> bool:
        """Whether the timer is overdue, or was in the last `within` seconds, because the process stalled."""
        self._note_if_late()
        return self._loop.time() < self._late_at + within

    def _note_if_late(self) -> None:
        now = self._loop.time()
        if self.handle is not None and 0.0 < self._due < now - self._tolerance:
            self._late_at = now

    def _expire(self) -> None:
        self._note_if_late()
        self.handle = None
        self._callback()


async def wait_event(event: asyncio.Event, timeout: float | None) -> None:
    """Wait until an event is set, or `timeout` seconds have passed."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
