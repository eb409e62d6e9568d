"""A background thread that runs event loops while no other thread does, for handshakes, heartbeats and unsent data.

Idle loops are watched through their descriptors, which costs nothing until data arrives or a timer is due. A program
that receives continuously runs its loop itself, and the helper would only get in its way. So the helper checks such a
loop every few milliseconds, and not at all while a thread is blocked in it.
"""

from __future__ import annotations

import os
import selectors
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Final, Protocol

from covey.internals import socket_pair
from covey.native import native
from covey.unexpected import note

TICK: Final = 0.01
"""Seconds between checks of recently used loops, unless a loop has a shorter `tick`."""
BATCH_TICK: Final = 0.002
"""Seconds between checks of a loop that holds messages for a batch."""
_OWNER_GRACE: Final = 0.001
"""Seconds in which an external event loop may handle new data first. If it sleeps, this delays each packet."""


class ServicedLoop(Protocol):
    """The helper's view of a loop; `Loop` describes the attributes."""

    due: float
    waits: int
    tick: float
    is_batching: bool
    is_check_pending: bool
    next_check: float | None
    observer: Callable[[], None] | None

    @property
    def has_waiter(self) -> bool:
        """Whether a thread is waiting in the loop."""

    def run_if_idle(self) -> bool:
        """Run the loop unless a thread is waiting in it; return whether it was idle."""

    def fileno(self) -> int:
        """Return a descriptor that is readable when there is something to do."""

    def is_closed(self) -> bool:
        """Return whether the loop cannot be used any more."""


class Helper:
    """The helper thread, and the loops that it services.

    If a loop is in none of the tables, a thread is waiting in it, and calls `schedule_check` when it leaves.
    """

    def __init__(self) -> None:
        self._new: deque[ServicedLoop] = deque()
        self._watched: dict[ServicedLoop, int] = {}
        """Loops without a waiting thread, each with its `waits` count when it was added."""
        self._descriptors: dict[ServicedLoop, int] = {}
        """Descriptors of the watched loops."""
        self._busy: dict[ServicedLoop, int] = {}
        """Loops in which threads waited recently, each with its `waits` count at the last check."""
        self._selector: selectors.BaseSelector = native("selectors", "DefaultSelector")()
        self._reader, self._writer = socket_pair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        self._selector.register(self._reader, selectors.EVENT_READ)
        self._is_asleep = False
        self._next_check = 0.0
        native("_thread", "start_new_thread")(self._run, ())

    def schedule_check(self, loop: ServicedLoop) -> None:
        """Check a loop now, as a callback was scheduled in it or a thread has left it. Any thread may call this."""
        loop.is_check_pending = True
        self._new.append(loop)
        if self._is_asleep:
            self._is_asleep = False
            self._writer.send(b"\0")

    def _run(self) -> None:
        while True:
            try:
                self._step()
            except Exception as error:  # All other loops need this thread.
                note("an event loop in the background", error)
                native("time", "sleep")(TICK)

    def _step(self) -> None:
        """Wait until a loop needs attention, and run it."""
        self._is_asleep = True
        ready = self._selector.select(0.0 if self._new else self._select_timeout())
        self._is_asleep = False
        now = monotonic()
        for key, _ in ready:
            if key.data is None:
                self._reader.recv(4096)
            elif key.data in self._watched:
                self._handle_ready(key.data)
        while self._new:
            loop = self._new.popleft()
            self._check(loop, self._watched.get(loop, self._busy.get(loop, 0)))
        for loop, waits in [*self._watched.items()]:
            if loop.due <= now:
                self._check(loop, waits)
        if now >= self._next_check:
            self._next_check = now + TICK
            for loop, waits in [*self._busy.items()]:
                self._check(loop, waits)

    def _select_timeout(self) -> float | None:
        """Return the seconds until the next timer or check; None if there is none."""
        due = min((loop.due for loop in self._watched), default=float("inf"))
        if self._busy:
            due = min(due, self._next_check)
        return None if due == float("inf") else max(0.0, due - monotonic())

    def _handle_ready(self, loop: ServicedLoop) -> None:
        """Handle a loop whose descriptor is ready."""
        waits = self._watched[loop]
        if loop.observer is None:
            self._check(loop, waits)
        else:
            self._unwatch(loop)
            self._busy[loop] = waits
            self._next_check = min(self._next_check, monotonic() + _OWNER_GRACE)

    def _check(self, loop: ServicedLoop, waits: int) -> None:
        """Run a loop, or leave it to the threads that wait in it.

        Args:
            loop: the loop.
            waits: its `waits` count at the last check.
        """
        self._busy.pop(loop, None)
        if loop.is_closed():
            self._unwatch(loop)
        elif loop.waits != waits:
            self._unwatch(loop)
            self._busy[loop] = loop.waits
            tick = BATCH_TICK if loop.is_batching else loop.tick
            self._next_check = min(self._next_check, monotonic() + tick)
            loop.is_check_pending = True
        else:
            loop.is_check_pending = False
            if loop.run_if_idle():
                self._watch(loop, waits)
            else:
                self._unwatch(loop)
            if not loop.has_waiter and loop.waits != waits:  # A thread has just waited in it.
                self.schedule_check(loop)

    def _watch(self, loop: ServicedLoop, waits: int) -> None:
        loop.next_check = loop.due
        if loop in self._watched:
            return
        try:
            descriptor = loop.fileno()
            if descriptor in self._selector.get_map():  # It is still registered for a closed loop.
                self._selector.unregister(descriptor)
            self._selector.register(descriptor, selectors.EVENT_READ, loop)
        except (OSError, ValueError, KeyError):  # The loop has just been closed.
            return
        self._watched[loop] = waits
        self._descriptors[loop] = descriptor

    def _unwatch(self, loop: ServicedLoop) -> None:
        loop.next_check = None
        if self._watched.pop(loop, None) is None:
            return
        descriptor = self._descriptors.pop(loop)
        key = self._selector.get_map().get(descriptor)
        if key is not None and key.data is loop:
            self._selector.unregister(descriptor)


_helper: Helper | None = None
_lock = native("_thread", "allocate_lock")()


def helper() -> Helper:
    """Return the helper of this process."""
    global _helper
    if _helper is None:
        with _lock:
            if _helper is None:
                _helper = Helper()
    return _helper


def _reset_after_fork() -> None:
    """Discard the helper in a forked child, which does not inherit its thread."""
    global _helper, _lock
    _helper = None
    _lock = native("_thread", "allocate_lock")()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
