"""Wakes the main thread if it sleeps through a signal that should end the program.

Python's C handler only notes a signal, and relies on the signal to interrupt whatever the main thread waits for. That
fails if the signal arrives between the release of the GIL and the system call, as in `time.sleep`, or if another thread
receives it. The first is likely in a program with threads: the one that takes the GIL often takes the processor, too.

The C handler also writes the signal's number to the wakeup descriptor. covey's loop reads it, and interrupts the main
thread with a harmless signal until that has run its handlers.
"""

import asyncio
import os
import signal
import sys
import threading
from contextlib import suppress
from time import monotonic
from typing import Final

from covey.system.signals import sigterm_times
from covey.util.internals import handled_exception
from covey.util.native import is_patched

from .signals import signals

_ENDING_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGTERM})
_DELAYS: Final = (0.1, 0.4, 1.5)
"""Seconds before each interruption. One may be missed in the same way, but each makes a system call of C code fail."""

_pipe: tuple[int, int] | None = None
"""The reading and the writing end. They are never closed, because Python would write to a reused descriptor."""


def watch_signals(loop: asyncio.AbstractEventLoop) -> None:
    """Let a loop wake the main thread. Must be called in that thread, with the loop's lock held.

    This does nothing where another library owns the wakeup descriptor, because that wakes the main thread itself. trio
    also warns if it finds one in place.
    """
    global _pipe
    if sys.platform == "win32":
        return
    if is_patched() or "trio" in sys.modules:
        return
    try:
        if not signals.enable_interrupts():
            return
    except ValueError:  # A subinterpreter, as in mod_wsgi, cannot handle signals.
        return
    if _pipe is None:
        _pipe = os.pipe()
        for end in _pipe:
            os.set_blocking(end, False)
    reader, writer = _pipe
    if _replace_descriptor(-1, writer):
        loop.add_reader(reader, _read_signals, loop, reader)


def _replace_descriptor(expected: int, new: int) -> bool:
    """Set the wakeup descriptor unless another library has done so; return whether it is now `new`."""
    previous = signal.set_wakeup_fd(new, warn_on_full_buffer=False)
    if previous in (expected, new):
        return True
    signal.set_wakeup_fd(previous, warn_on_full_buffer=False)
    return False


def _read_signals(loop: asyncio.AbstractEventLoop, reader: int) -> None:
    with suppress(BlockingIOError):
        numbers = os.read(reader, 4096)
        if signal.SIGTERM in numbers:
            sigterm_times.append(monotonic())
        if not _ENDING_SIGNALS.isdisjoint(numbers):
            loop.call_later(_DELAYS[0], _interrupt, loop, signals.notifications, _DELAYS[1:])


def _interrupt(loop: asyncio.AbstractEventLoop, notifications: int, delays: tuple[float, ...]) -> None:
    if signals.notifications != notifications or _is_cleaning_up():
        return
    signals.interrupt_wait()
    if delays:
        loop.call_later(delays[0], _interrupt, loop, notifications, delays[1:])


def _is_cleaning_up() -> bool:
    """Return whether the main thread is already ending. A driver that it stops may not expect to be interrupted."""
    handled = handled_exception(signals.main or 0)
    return isinstance(handled, (KeyboardInterrupt, SystemExit)) or not threading.main_thread().is_alive()


def _reset_after_fork() -> None:
    """Keep a child's signals from reaching its parent."""
    global _pipe
    sigterm_times.clear()
    if _pipe is not None:
        reader, writer = _pipe
        _pipe = None
        _replace_descriptor(writer, -1)
        os.close(reader)
        os.close(writer)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
