"""Lets a thread that runs the event loop wait only once for the GIL per wake-up, while the main thread computes.

A thread gives up the GIL in every system call and cipher, and a thread that computes then keeps it for Python's switch
interval of 5 ms. Answering a call takes about ten such steps. So the interval is short while such a thread works for
covey, and has the program's value again before that thread sleeps or returns to the program's code.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from sys import getswitchinterval, setswitchinterval
from time import monotonic
from typing import Any, Final, TypeVar

from covey.native import native

T = TypeVar("T")
_SHORT_MICROSECONDS: Final = 1003 if os.name == "nt" else 203
"""Long enough for the work between two system calls. Windows rounds down to milliseconds, and would spin with less.
The odd value tells it from one that the program has set."""
_SHORT: Final = _SHORT_MICROSECONDS * 1e-6
"""The same as `getswitchinterval` returns it."""
_ROUNDING: Final = 0.5e-6
"""`setswitchinterval` truncates to microseconds, so a value could otherwise shrink each time that it is restored."""
_LONG_SLEEP: Final = 0.8
"""A sleep of a smaller share of the program's interval includes no wait for the GIL. Without such waits the interval
stays as it is, because a short one makes busy workers interrupt each other, which costs a fifth more CPU time."""
_MAX_SHORT_SLEEPS: Final = 3
"""After more short sleeps in a row, no thread is computing. One may end before the system has woken that thread."""
_get_ident = native("_thread", "get_ident")


class SwitchInterval:
    """Python's switch interval, which all threads share.

    Attributes:
        threads: the identifiers of the threads for which it is short.
    """

    def __init__(self) -> None:
        self.threads: set[int] = set()
        self._original = getswitchinterval()
        self._short_sleeps = _MAX_SHORT_SLEEPS + 1

    def sleep(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function that blocks, with `restore` before it and `shorten` after it."""
        self.restore()
        began = monotonic()
        result = function(*arguments)
        is_long = monotonic() - began >= _LONG_SLEEP * self._original
        self._short_sleeps = 0 if is_long else self._short_sleeps + 1
        self.shorten()
        return result

    def shorten(self) -> None:
        """Keep the interval short until this thread calls `restore`, if another thread may be computing."""
        if self._short_sleeps > _MAX_SHORT_SLEEPS:
            return
        self.threads.add(_get_ident())
        current = getswitchinterval()
        if current > _SHORT:
            self._original = current
            setswitchinterval(_SHORT + _ROUNDING)

    def restore(self) -> None:
        """Undo `shorten`. A value that the program has set meanwhile stays."""
        self.threads.discard(_get_ident())
        current = getswitchinterval()
        if current > _SHORT:
            self._original = current
        elif current == _SHORT and not self.threads:
            setswitchinterval(self._original + _ROUNDING)

    def reset_after_fork(self) -> None:
        """Restore the interval in a forked child, which inherits none of the other threads."""
        self.threads.clear()
        self.restore()


switch_interval: Final = SwitchInterval()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=switch_interval.reset_after_fork)
