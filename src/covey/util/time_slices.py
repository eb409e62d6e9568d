"""The rule by which readers, publishers and plain handlers let the event loop run.

A call that need not wait, such as reading from a backlog, still yields once its time slice is over. That gives the loop
one iteration, but a newcomer's handshake takes about fourteen, and several round trips. After a program has blocked the
loop for long, the call therefore sleeps for a small share of that time.

The calls of one loop share that pause. Otherwise one slow reader would block the loop during the pause of another.
"""

from __future__ import annotations

import asyncio
from time import monotonic
from weakref import WeakKeyDictionary

_TIME_SLICE = 0.01
"""Seconds for which calls may return without yielding. An iteration of the loop would cost too much for each call."""
_LONG_BLOCK = 0.05
"""Seconds of blocking from which single iterations would stretch a handshake to most of a second."""
_PAUSE_SHARE = 0.02
_MAX_PAUSE = 0.05
"""Seconds that suffice for a handshake on a LAN."""

_pause_ends: WeakKeyDictionary[asyncio.AbstractEventLoop, float] = WeakKeyDictionary()


def note_blocking(seconds: float) -> None:
    """Begin a pause if the program has just blocked the running loop for long."""
    if seconds > _LONG_BLOCK:
        pause = max(pause_left(), min(seconds * _PAUSE_SHARE, _MAX_PAUSE))
        _pause_ends[asyncio.get_running_loop()] = monotonic() + pause


def pause_left() -> float:
    """Return the seconds until the running loop's pause ends; 0 if there is none."""
    if not _pause_ends:
        return 0.0
    return max(0.0, _pause_ends.get(asyncio.get_running_loop(), 0.0) - monotonic())


async def let_loop_run(blocked: float) -> None:
    """Yield to the event loop, which the program has blocked for some seconds."""
    note_blocking(blocked)
    await asyncio.sleep(0)  # Other tasks that block in this iteration prolong the pause.
    if left := pause_left():
        await asyncio.sleep(left)


class TimeSlice:
    """Tells one reader or sender when to yield.

    Attributes:
        ends_at: the monotonic time at which the slice ends. A hot path may compare it with the clock itself.
    """

    __slots__ = ("_keeps_loop", "ends_at")

    def __init__(self) -> None:
        self.ends_at = 0.0
        self._keeps_loop = False
        """Whether the loop is known not to have run since the slice began."""

    def start(self, extra: float = 0.0) -> None:
        """Begin a slice that is longer by `extra` seconds."""
        self.ends_at = monotonic() + _TIME_SLICE + extra

    def end(self) -> None:
        """End the slice now, unless it has ended before."""
        self.ends_at = min(self.ends_at, monotonic())

    def must_pause(self) -> bool:
        """Return whether the caller has kept the loop for a whole slice. If the loop has run, begin a new one."""
        if monotonic() < self.ends_at:
            return False
        if self._keeps_loop:
            return True
        self.resume()
        return False

    async def pause(self) -> None:
        """Let the loop run, and begin the next slice."""
        await let_loop_run(monotonic() - self.ends_at if self._keeps_loop else 0.0)
        self._keeps_loop = False
        self.resume()

    def resume(self, extra: float = 0.0) -> None:
        """Like `start`, and find out whether the loop runs during the slice. That costs a callback."""
        self.start(extra)
        if not self._keeps_loop:
            self._keeps_loop = True
            asyncio.get_running_loop().call_soon(self._loop_has_run)

    def _loop_has_run(self) -> None:
        self._keeps_loop = False


class SharedSlice(TimeSlice):
    """A slice for all tasks that send, of which only the task that has begun the slice pauses.

    A program may create a task for each message, as `asyncio.gather` does. A pause would reorder those tasks.
    """

    __slots__ = ("_task_id",)

    def __init__(self) -> None:
        super().__init__()
        self._task_id = 0

    def must_pause(self) -> bool:
        """Return whether the calling task has kept the loop for a whole slice. Another task begins a new one."""
        if monotonic() < self.ends_at:
            return False
        if self._keeps_loop and self._task_id == id(asyncio.current_task()):
            return True
        self.resume()
        return False

    def resume(self, extra: float = 0.0) -> None:
        """Begin a slice for the calling task."""
        self._task_id = id(asyncio.current_task())
        super().resume(extra)
