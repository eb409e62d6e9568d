"""Turns signals into the cancellation of a program's main task, and tells how the program is ending."""

import asyncio
import os
import signal
from collections.abc import Coroutine, Iterable
from math import inf
from time import monotonic
from types import FrameType
from typing import Any, Self

from covey.util.internals import cancelling_errors

REPEAT_WINDOW = 0.1
"""Seconds within which another SIGTERM counts as the same one. `timeout` signals the process, and then its group."""
_active: list[StopSignals] = []


class Abandoned(BaseException):
    """Stands for an end that is not normal, but not known to be a failure either. It is never raised.

    Args:
        error: the exception that the program was handling, if any.
    """

    def __init__(self, error: BaseException | None = None) -> None:
        super().__init__()
        self.error = error


def is_failure(error: BaseException | None) -> bool:
    """Return whether a block that ends with this exception belongs to a program that failed or was terminated.

    A normal end, `sys.exit(0)`, Ctrl-C and other cancellations are not failures, unless another task's failure is
    their cause.
    """
    if any(signal.SIGTERM in stop.received for stop in _active):
        return True
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_failure, error.exceptions))
    if isinstance(error, asyncio.CancelledError):
        return any(map(is_failure, cancelling_errors()))
    if isinstance(error, SystemExit) and not isinstance(error, KeyboardInterrupt):
        return error.code not in (None, 0)
    return isinstance(error, Exception)


def is_crash(error: BaseException | None) -> bool:
    """Return whether a block that ends with this exception belongs to a program that dies of it.

    Unlike in `is_failure`, neither a signal nor `sys.exit` counts, because somebody wanted that end.
    """
    if any(stop.received for stop in _active):
        return False
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_crash, error.exceptions))
    if isinstance(error, asyncio.CancelledError):
        return any(map(is_crash, cancelling_errors()))
    if isinstance(error, Abandoned):
        return is_crash(error.error)
    # click and Typer raise such an error in place of `SystemExit`.
    is_exit = isinstance(error, RuntimeError) and hasattr(error, "exit_code")
    return isinstance(error, Exception) and not is_exit and not _comes_from_handler(error)


def is_normal_end(error: BaseException | None) -> bool:
    """Return whether a block that ends with this exception has finished its work, and nobody has told it to stop."""
    if any(stop.received for stop in _active):
        return False
    if isinstance(error, SystemExit) and not isinstance(error, KeyboardInterrupt):
        return error.code in (None, 0) and not _comes_from_handler(error)
    return error is None or isinstance(error, GeneratorExit)  # The consumer of a generator may stop early.


def has_given_up(error: BaseException | None) -> bool:
    """Return whether a signal or a timeout has ended a block with this exception. Its program must then end soon."""
    if any(stop.received for stop in _active):
        return True
    if isinstance(error, BaseExceptionGroup):
        return any(map(has_given_up, error.exceptions))
    if isinstance(error, SystemExit):
        # By convention, a signal ends a program with the status 128 plus its number.
        return (isinstance(error.code, int) and error.code > 128) or _comes_from_handler(error)
    return isinstance(error, TimeoutError)


def _comes_from_handler(error: BaseException) -> bool:
    """Return whether a signal's handler has raised an exception, as `lambda *_: sys.exit()` does."""
    installed = map(signal.getsignal, signal.valid_signals())
    # `covey.blocking` wraps the program's handlers while it runs the event loop.
    handlers = {getattr(getattr(one, "handler", one), "__code__", None) for one in installed}
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code not in handlers:
        trace = trace.tb_next
    return trace is not None


class StopSignals:
    """Handles signals inside its `with` block. Each of them cancels the coroutine that was passed to `run`.

    SIGHUP counts only as the first signal.

    Args:
        numbers: the signals.
        grace: seconds after the first signal at which the cleanup is cancelled, too; None for never.

    Attributes:
        received: the signals so far.
    """

    def __init__(self, numbers: Iterable[int], grace: float | None = None) -> None:
        self.received: list[int] = []
        self._numbers = numbers
        self._grace = grace
        self._pid = os.getpid()
        self._previous: dict[int, Any] = {}
        self._task: asyncio.Task[Any] | None = None
        self._received_at = -inf
        self._has_cancelled = False

    def __enter__(self) -> Self:
        # The loop's add_signal_handler would import `inspect` at every startup, and does not exist on Windows.
        self._previous = {number: signal.signal(number, self) for number in self._numbers}
        _active.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        _active.remove(self)
        for number, handler in self._previous.items():
            if signal.getsignal(number) is self:  # The program may have installed its own.
                signal.signal(number, handler)

    async def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Await a coroutine. A signal that came earlier cancels it as soon as it waits."""
        self._task = asyncio.current_task()
        if self.received:
            asyncio.get_running_loop().call_soon(self._cancel)
        try:
            return await main
        finally:
            self._task = None

    def __call__(self, number: int, _frame: FrameType | None = None, /) -> None:
        """Handle a signal. This may run at any point in the program."""
        if self.received and number == getattr(signal, "SIGHUP", None):
            return  # A closing terminal sends several, and none of them asks to skip the cleanup.
        is_repeat = number == signal.SIGTERM and number in self.received
        if is_repeat and monotonic() < self._received_at + REPEAT_WINDOW:
            return
        # Cancelling has no effect on a forked child, on a blocked loop, or on a thread that outlives the main task.
        is_stuck = is_repeat and not self._has_cancelled
        has_outlived_task = self._has_cancelled and self._task is None
        if os.getpid() != self._pid or is_stuck or has_outlived_task:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
            os._exit(128 + number)  # Process 1 ignores the signals that it does not handle.
        self.received.append(number)
        self._received_at = monotonic()
        if (task := self._task) is not None:
            task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._task is None:
            return
        self._task.cancel()
        if not self._has_cancelled and self._grace is not None:
            self._task.get_loop().call_later(self._grace, self._cancel)
        self._has_cancelled = True
