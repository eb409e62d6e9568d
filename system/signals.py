"""Turns signals into the cancellation of a program's main task, and tells how the program is ending."""

import asyncio
import os
import signal
from collections import deque
from collections.abc import Coroutine, Iterable
from enum import Enum, auto
from math import inf
from time import monotonic
from types import FrameType
from typing import Any, Self

from covey.util.internals import cancelling_errors

REPEAT_WINDOW = 0.1
"""Seconds within which another SIGTERM counts as the same one. `timeout` signals the process, and then its group."""
STOP_REQUEST = "a signal has told the program to stop"
"""The message of a cancellation that stands for a signal, whose handler has raised `SystemExit` in another thread."""
_active: list[StopSignals] = []
sigterm_times: deque[float] = deque(maxlen=1)
"""The monotonic time of the last SIGTERM that `covey.blocking` has seen on its way to the program's handler."""


class Ending(Enum):
    """How a node's block has ended. `mesh/members/shutdown.py` lists what the node then waits for."""

    NORMAL = auto()
    """The program has finished its work."""
    FAILED = auto()
    """The block has raised an exception, or called `sys.exit` with an error status."""
    TIMED_OUT = auto()
    """The block has raised `TimeoutError`, so the program has already waited for as long as it wants to."""
    STOPPED = auto()
    """SIGTERM, a signal that the program handles itself, or another task's failure. A supervisor may be waiting."""
    ABORTED = auto()
    """Ctrl-C, a second signal, or the program's own cancellation."""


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


def ending_of(error: BaseException | None) -> Ending:
    """Return how a block ends with this exception. Call this in the task that the exception has reached."""
    if isinstance(error, asyncio.CancelledError):
        is_stop = _stands_for_stop(error) and not _is_second_request()
        return Ending.STOPPED if is_stop else Ending.ABORTED
    if isinstance(error, KeyboardInterrupt):
        return Ending.ABORTED
    if any(stop.received for stop in _active) or is_exit_by_signal(error):
        return Ending.STOPPED
    if is_normal_end(error):
        return Ending.NORMAL
    return Ending.TIMED_OUT if _is_timeout(error) else Ending.FAILED


def is_exit_by_signal(error: BaseException | None) -> bool:
    """Return whether an exception is a `SystemExit` that a signal has caused."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_exit_by_signal, error.exceptions))
    if isinstance(error, Abandoned):
        return is_exit_by_signal(error.error)
    if not isinstance(error, SystemExit) or isinstance(error, KeyboardInterrupt):
        return False
    # By convention, a signal ends a program with the status 128 plus its number.
    return (isinstance(error.code, int) and error.code > 128) or _comes_from_handler(error)


def time_since_signal() -> float | None:
    """Return the seconds since the last signal that has told this program to stop; None if none is known."""
    times = [*sigterm_times, *(stop.received_at for stop in _active if stop.received)]
    return monotonic() - max(times) if times else None


def _stands_for_stop(cancellation: asyncio.CancelledError) -> bool:
    """Return whether SIGTERM, a signal's handler or another task's failure has caused a cancellation."""
    if STOP_REQUEST in cancellation.args:
        return True
    return is_failure(cancellation) or any(map(is_exit_by_signal, cancelling_errors()))


def _is_second_request() -> bool:
    """Return whether a second signal has arrived, or the program has cancelled the current task once more."""
    if any(len(stop.received) > 1 for stop in _active):
        return True
    if any(stop.is_cancelling_again for stop in _active):
        return False
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 1


def _is_timeout(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_timeout, error.exceptions))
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
        received_at: the monotonic time of the last one.
    """

    def __init__(self, numbers: Iterable[int], grace: float | None = None) -> None:
        self.received: list[int] = []
        self._numbers = numbers
        self._grace = grace
        self._pid = os.getpid()
        self._previous: dict[int, Any] = {}
        self._task: asyncio.Task[Any] | None = None
        self.received_at = -inf
        self._has_cancelled = False
        self._is_past_grace = False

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

    @property
    def is_cancelling_again(self) -> bool:
        """Whether one signal causes further cancellations: its grace is over, or asyncio ends the remaining tasks."""
        return self._is_past_grace or (self._has_cancelled and self._task is None)

    def __call__(self, number: int, _frame: FrameType | None = None, /) -> None:
        """Handle a signal. This may run at any point in the program."""
        if self.received and number == getattr(signal, "SIGHUP", None):
            return  # A closing terminal sends several, and none of them asks to skip the cleanup.
        is_repeat = number == signal.SIGTERM and number in self.received
        if is_repeat and monotonic() < self.received_at + REPEAT_WINDOW:
            return
        # Cancelling has no effect on a forked child, on a blocked loop, or on a thread that outlives the main task.
        is_stuck = is_repeat and not self._has_cancelled
        has_outlived_task = self._has_cancelled and self._task is None
        if os.getpid() != self._pid or is_stuck or has_outlived_task:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
            os._exit(128 + number)  # Process 1 ignores the signals that it does not handle.
        self.received.append(number)
        self.received_at = monotonic()
        if (task := self._task) is not None:
            task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._task is None:
            return
        self._task.cancel()
        if not self._has_cancelled and self._grace is not None:
            self._task.get_loop().call_later(self._grace, self._end_grace)
        self._has_cancelled = True

    def _end_grace(self) -> None:
        self._is_past_grace = True
        self._cancel()
