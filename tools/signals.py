"""Runs a coroutine until it finishes or a signal stops it, allowing for a graceful shutdown."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Coroutine
from types import FrameType
from typing import Any

from covey.system.terminal import on_console_close

GRACE = 0.8
"""Seconds allowed for cleanup after a signal, before the cleanup itself is cancelled."""
_CLOSING = ("SIGHUP", "SIGBREAK")
"""The signals for a closed terminal, and for Ctrl-Break on Windows."""


def run_interruptible(
    main: Callable[[], Coroutine[Any, Any, int]], *, stopped: int | None = None, grace: float = GRACE
) -> int:
    """Run `main()` and return its status.

    SIGINT, SIGTERM or a closed terminal cancels it, so that every `async with` inside unwinds cleanly. The
    status is then `stopped`, or 128 plus the signal number if that is None. SIGHUP stays ignored under
    `nohup`.

    Cleanup is cancelled in turn after `grace` seconds, or by a second signal.
    """
    stop = _Stop(grace)
    numbers = [signal.SIGINT, signal.SIGTERM]
    closing = [getattr(signal, name) for name in _CLOSING if hasattr(signal, name)]
    numbers += [number for number in closing if signal.getsignal(number) is not signal.SIG_IGN]
    # Install the handlers before the loop exists. Its add_signal_handler would import `inspect` at every
    # startup.
    previous = {
        number: signal.signal(number, stop)
        for number in numbers
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    on_console_close(lambda: stop(signal.SIGTERM, None))
    try:
        return asyncio.run(_run_main(main, stopped, stop))
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


async def _run_main(main: Callable[[], Coroutine[Any, Any, int]], stopped: int | None, stop: _Stop) -> int:
    loop = asyncio.get_running_loop()
    task = loop.create_task(main(), name="main")
    stop.attach(loop, task)
    try:
        return await task
    except asyncio.CancelledError:
        if not stop.received:
            raise
        return 128 + stop.received[0] if stopped is None else stopped
    finally:
        stop.detach()


class _Stop:
    """A signal handler that cancels a task from within its event loop.

    Attributes:
        received: numbers of the received signals.
    """

    def __init__(self, grace: float) -> None:
        self.received: list[int] = []
        self._grace = grace
        self._loop: asyncio.AbstractEventLoop | None = None
        self._cancel: Callable[[], object] = lambda: None

    def attach(self, loop: asyncio.AbstractEventLoop, task: asyncio.Task[int]) -> None:
        """Cancel this task on a signal, or immediately if one has already arrived."""
        self._loop, self._cancel = loop, task.cancel
        if self.received:
            self._stop()

    def detach(self) -> None:
        """Stop cancelling."""
        self._loop = None

    def __call__(self, number: int, _frame: FrameType | None, /) -> None:
        """Handle a signal. This may run at any point in the program."""
        self.received.append(number)
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._stop)

    def _stop(self) -> None:
        self._cancel()
        if len(self.received) == 1 and self._loop is not None:
            self._loop.call_later(self._grace, self._cancel)
