"""Timer helpers that work with any event loop."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import cached_property
from math import inf
from types import TracebackType

_MIN_STALL = 0.1
"""Seconds by which a timer must be late to show a stall. A healthy loop, or a coarse clock, makes it late by far
less."""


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
        self._due = -inf
        self._late_at = -inf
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
            self.handle = self._loop.call_at(due, self._expire)
            self._due = due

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
        self.handle = None
        self._is_cancelled = False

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


class StallTimer:
    """A periodic timer that measures stalls of the event loop by how late it runs.

    Only the lateness counts, so up to `interval` of each stall goes unnoticed. A limit that is extended by the stalls
    is therefore reached even if the program blocks all the time.

    Args:
        interval: seconds between checks.
        on_stall: gets the length of each stall, in seconds.
        until: returns the loop time after which the timer stops, so that an idle program can sleep.
    """

    def __init__(
        self, interval: float, on_stall: Callable[[float], None], until: Callable[[], float]
    ) -> None:
        self._interval = interval
        self._on_stall = on_stall
        self._until = until
        self._handle: asyncio.TimerHandle | None = None
        self._due = inf

    def start(self) -> None:
        """Start the timer, unless it is running."""
        if self._handle is None:
            loop = asyncio.get_running_loop()
            self._due = loop.time() + self._interval
            self._handle = loop.call_at(self._due, self._tick)

    def stop(self) -> None:
        """Stop the timer until the next `start`."""
        if self._handle is not None:
            self._handle.cancel()
        self._handle = None
        self._due = inf

    def check(self, now: float) -> None:
        """Report a stall that has just ended. A program that has blocked goes on before any timer runs."""
        stall = now - self._due
        if stall > _MIN_STALL:
            self._due = now
            self._on_stall(stall)

    def _tick(self) -> None:
        now = asyncio.get_running_loop().time()
        self.check(now)
        self.stop()
        if now < self._until():
            self.start()


class _Timeout:
    def __init__(self, when: float | None) -> None:
        self._limit = asyncio.timeout_at(when)

    async def __aenter__(self) -> asyncio.Timeout:
        if asyncio.current_task() is None:
            # A timeout cancels its task, and `covey.blocking` gives a quick call one only when it first yields.
            await asyncio.sleep(0)
        return await self._limit.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._limit.__aexit__(kind, error, trace)


def _time_after(seconds: float | None) -> float | None:
    return None if seconds is None else asyncio.get_running_loop().time() + seconds


def timeout(seconds: float | None) -> AbstractAsyncContextManager[asyncio.Timeout, None]:
    """Like `asyncio.timeout`, but it also works in a call of `covey.blocking` that has no task yet."""
    return _Timeout(_time_after(seconds))


def timeout_at(when: float | None) -> AbstractAsyncContextManager[asyncio.Timeout, None]:
    """Like `timeout`, with a loop time."""
    return _Timeout(when)


@asynccontextmanager
async def growing_timeout(seconds: Callable[[], float]) -> AsyncIterator[None]:
    """Like `timeout`, but ask for its length again when it is about to expire."""
    loop = asyncio.get_running_loop()
    started_at = loop.time()

    def check() -> None:
        due = started_at + seconds()
        if due > loop.time():
            timer.set(due)  # noqa: F821
        else:
            limit.reschedule(due)

    timer = EarliestTimer(check)
    async with _Timeout(None) as limit:
        try:
            check()
            yield
        finally:
            timer.cancel()
            # The timer and `check` form a cycle, which would keep all that `seconds` uses until a garbage collection.
            del timer


async def wait_event(event: asyncio.Event, timeout: float | None) -> None:
    """Wait until an event is set, or `timeout` seconds have passed."""
    with suppress(TimeoutError):
        async with _Timeout(_time_after(timeout)):
            await event.wait()
