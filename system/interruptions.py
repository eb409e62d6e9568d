"""Lets Ctrl-C and SIGTERM end a wait, although the program's own handlers raise nothing and cancel nothing."""

import asyncio
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf
from types import FrameType
from typing import Final, Self

from covey.util import timers
from covey.util.native import is_patched

from .signal_actions import replace_python_handler
from .signals import REPEAT_WINDOW

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
_listeners: set[Interruptions] = set()


def note_signal(number: int) -> None:
    """Tell all `Interruptions` that a signal has arrived. This may run at any point in the program."""
    if number in _SIGNALS:
        for listener in _listeners.copy():
            listener._arrived()


class _NotingHandler:
    """Wraps a program's handler for as long as it has `users`."""

    notes_signals = True

    def __init__(self, handler: Callable[[int, FrameType | None], object]) -> None:
        self.handler = handler
        self.users = 0

    def __call__(self, number: int, frame: FrameType | None) -> None:
        note_signal(number)
        self.handler(number, frame)


class Interruptions:
    """Counts SIGINT and SIGTERM inside its `with` block. The program's handlers still run.

    Only the main thread can wrap a handler. In other threads, the count depends on a wait in the main thread.

    Args:
        on_signal: called in the event loop after each signal.

    Attributes:
        count: the signals so far. Several within a moment count as one.
        sees_ctrl_c: whether SIGINT is certain to be counted.
    """

    def __init__(self, on_signal: Callable[[], object]) -> None:
        self.count = 0
        self.sees_ctrl_c = False
        self._on_signal = on_signal
        self._loop = asyncio.get_running_loop()
        self._counted_at = -inf
        self._wrappers: dict[int, _NotingHandler] = {}
        self._limits: set[asyncio.Timeout] = set()
        """The running blocks of `until_next`."""

    def __enter__(self) -> Self:
        _listeners.add(self)
        with suppress(ValueError):  # This is not the main thread.
            for number in _SIGNALS:
                self._wrap(number)
        return self

    def __exit__(self, *_: object) -> None:
        _listeners.discard(self)
        for number, wrapper in self._wrappers.items():
            wrapper.users -= 1
            is_installed = signal.getsignal(number) is wrapper
            if is_installed and not wrapper.users:
                with suppress(ValueError):  # Another thread's garbage collector is ending an abandoned task.
                    replace_python_handler(number, wrapper.handler)

    def count_earlier(self, age: float) -> None:
        """Count a first signal that has arrived `age` seconds ago, before the `with` block."""
        self.count = 1
        self._counted_at = self._loop.time() - age

    @asynccontextmanager
    async def until_next(self) -> AsyncIterator[None]:
        """Cancel the block at the next signal, and continue after it."""
        with suppress(TimeoutError):
            async with timers.timeout(None) as limit:
                self._limits.add(limit)
                try:
                    yield
                finally:
                    self._limits.remove(limit)

    def _wrap(self, number: int) -> None:
        handler = signal.getsignal(number)
        if not callable(handler):
            return
        # Another leaving node may have wrapped the handler already, and so does `covey.blocking`.
        wrapper = handler if hasattr(handler, "notes_signals") else _NotingHandler(handler)
        replace_python_handler(number, wrapper)
        if isinstance(wrapper, _NotingHandler):
            wrapper.users += 1
            self._wrappers[number] = wrapper
        # Under gevent, `covey.blocking` removes its wrapper while the caller waits.
        if number == signal.SIGINT and not is_patched():
            self.sees_ctrl_c = True

    def _arrived(self) -> None:
        with suppress(RuntimeError):  # The loop was closed during the wait.
            self._loop.call_soon_threadsafe(self._count, self._loop.time())

    def _count(self, arrived_at: float) -> None:
        if arrived_at < self._counted_at + REPEAT_WINDOW or self not in _listeners:
            return
        self._counted_at = arrived_at
        self.count += 1
        self._on_signal()
        for limit in self._limits:
            if not limit.expired():
                limit.reschedule(self._loop.time())
