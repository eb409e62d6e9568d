"""The rule by which readers, publishers and plain handlers let the event loop run.

A call that need not wait, such as reading from a backlog, still yields once its time slice is over. That gives the loop
one iteration, but a newcomer's handshake takes about fourteen, and several round trips. After a program has blocked the
loop for long, the call therefore sleeps for a small share of that time.

The calls of one loop share that pause. Otherwise one slow reader would block the loop during the pause of another.
"""

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic
from weakref import WeakKeyDictionary, ref

_TIME_SLICE = 0.01
"""Seconds for which calls may return without yielding. An iteration of the loop would cost too much for each call."""
_LONG_BLOCK = 0.05
"""Seconds of blocking from which single iterations would stretch a handshake to most of a second."""
_PAUSE_SHARE = 0.02
_MAX_PAUSE = 0.5
"""Seconds that suffice to meet a newcomer and subscribe there, also on Wi-Fi or on a loaded machine."""
LONG_ABSENCE = 0.5
"""Seconds past the end of its slice after which a caller yields several times, in case it has blocked the loop."""
_MAX_ITERATIONS = 4
"""Enough iterations to read the sockets and answer pings. A task that yields only once resumes before any read."""
_SHORTEST_TICK = 0.25
_LONGEST_TICK = 20.0
"""The range of seconds between the ticks of a `BlockWatch`. Two unnoticed blocks stay below the minute after which a
silent member counts as dead."""
_OVERDUE = 1.0
"""Seconds by which a tick must be late to prove a block. A loaded machine delays timers by less."""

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


class BlockWatch:
    """Tells a sender that the program has blocked the loop before the call, which no time slice has seen.

    A timer that is overdue proves the block. It ticks often after a block, and ever more rarely while there is none.

    Attributes:
        task: the task that has started the watch.
    """

    __slots__ = ("_due", "_timer", "task")

    def __init__(self) -> None:
        self.task: asyncio.Task[object] | None = None
        self._due = inf
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Begin to watch the running loop."""
        self.task = asyncio.current_task()
        self._set(_SHORTEST_TICK)

    def stop(self) -> None:
        """Cancel the timer."""
        self.task = None
        self._due = inf
        if self._timer is not None:
            self._timer.cancel()

    def blocked_for(self) -> float:
        """Return the seconds for which the loop has at least been blocked by now; 0 if no block is evident."""
        overdue = monotonic() - self._due
        return overdue if overdue > _OVERDUE else 0.0

    def _set(self, interval: float) -> None:
        self._due = monotonic() + interval
        self._timer = asyncio.get_running_loop().call_later(interval, self._tick, interval)

    def _tick(self, interval: float) -> None:
        self._set(_SHORTEST_TICK if self.blocked_for() else min(2 * interval, _LONGEST_TICK))


class TimeSlice:
    """Tells one reader or sender when to yield.

    Attributes:
        ends_at: the monotonic time at which the slice ends. A hot path may compare it with the clock itself.
    """

    __slots__ = ("_keeps_loop", "_was_woken", "ends_at")

    def __init__(self) -> None:
        self.ends_at = monotonic()
        self._keeps_loop = False
        """Whether the loop is known not to have run since the slice began."""
        self._was_woken = False
        """Whether a message has woken the caller for this slice. No callback then finds out whether the loop runs."""

    def start(self, extra: float = 0.0, *, was_woken: bool = False) -> None:
        """Begin a slice that is longer by `extra` seconds."""
        self._was_woken = was_woken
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
        overrun = monotonic() - self.ends_at
        note_blocking(overrun if self._keeps_loop else 0.0)
        may_have_blocked = self._keeps_loop or self._was_woken
        self._was_woken = False  # If a timeout cancels this pause, the next one must be short enough to end.
        if may_have_blocked and overrun > LONG_ABSENCE:
            # The caller may only have awaited something, so it yields without sleeping, for no longer than a pause.
            deadline = monotonic() + overrun * _PAUSE_SHARE
            for _ in range(_MAX_ITERATIONS):
                if monotonic() < deadline:
                    await asyncio.sleep(0)
        await let_loop_run(0.0)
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

    __slots__ = ("_blocks", "_task")

    def __init__(self, blocks: BlockWatch) -> None:
        super().__init__()
        self._blocks = blocks
        self._task: Callable[[], object] = lambda: None

    def must_pause(self) -> bool:
        """Return whether the calling task has kept the loop for a whole slice. Another task begins a new one."""
        if monotonic() < self.ends_at:
            return False
        task = asyncio.current_task()
        is_same_task = task is not None and task is self._task()
        if self._keeps_loop and is_same_task:
            return True
        # The task that has entered the node was not created for one message, so it may pause at its first one too.
        if self._blocks.blocked_for() and (is_same_task or task is self._blocks.task):
            return True
        self.resume()
        return False

    async def pause(self) -> None:
        """Let the loop run, and begin the next slice."""
        note_blocking(self._blocks.blocked_for())
        await super().pause()

    def resume(self, extra: float = 0.0) -> None:
        """Begin a slice for the calling task."""
        if (task := asyncio.current_task()) is not None:
            self._task = ref(task)
        super().resume(extra)
