"""Runs a command until it finishes or a signal stops it.

A stop signal cancels the command, so that every `async with` inside unwinds cleanly. A second one cancels the cleanup.
"""

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import click

from covey.system.signals import StopSignals
from covey.system.terminal import has_terminal, on_console_close

from .output import write_notice

Main = Callable[[], Coroutine[Any, Any, int]]
GRACE = 0.8
"""Seconds that a short command may spend on cleanup after a signal."""
_STOP_SIGNALS = ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")
"""SIGHUP reports a closed terminal, and SIGBREAK is Ctrl-Break on Windows."""
_hangup_handlers: list[Callable[[], object]] = []


def run_interruptible(main: Main, *, grace: float = GRACE) -> int:
    """Run a command that ends by itself, and return its status, or 128 plus the number of the signal that stopped it.

    Its cleanup is cancelled after `grace` seconds.
    """
    return _run(main, is_daemon=False, grace=grace)


def run_daemon(main: Main, *, prints_data: bool = False) -> int:
    """Run a command that continues until it is stopped, and return its status, which is 0 after a signal.

    Its cleanup takes as long as it needs, because the deadline belongs to the service manager. Without a terminal,
    SIGHUP does not stop it; see `on_hangup`. Neither does a log that is full, closed or stalled.

    Args:
        prints_data: whether standard output is the command's result instead of a log. The command then waits for its
            reader, and ends with it.
    """
    from .log_buffer import buffer_logs

    with ExitStack() as stack:
        # The command line has its own stack, which also covers a command's final report and its error.
        context = click.get_current_context(silent=True)
        outer_stack = context.find_object(ExitStack) if context else None
        buffer_logs(outer_stack or stack, with_stdout=not prints_data)
        return _run(main, is_daemon=True, grace=None)


@contextmanager
def on_hangup(handler: Callable[[], object]) -> Iterator[None]:
    """Inside this block, call a function in the event loop when a daemon without a terminal gets SIGHUP."""
    _hangup_handlers.append(handler)
    try:
        yield
    finally:
        _hangup_handlers.remove(handler)


def _run(main: Main, *, is_daemon: bool, grace: float | None) -> int:
    # Ignored signals stay ignored, such as SIGHUP under `nohup`.
    numbers = [getattr(signal, name) for name in _STOP_SIGNALS if hasattr(signal, name)]
    numbers = [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]
    hangup = getattr(signal, "SIGHUP", None)
    reloads = is_daemon and hangup in numbers and not has_terminal()
    if reloads:
        numbers.remove(hangup)

    async def run() -> int:
        loop = asyncio.get_running_loop()
        reaping = None
        if reloads and sys.platform != "win32":
            loop.add_signal_handler(signal.SIGHUP, _handle_hangup)
        if os.getpid() == 1:
            from covey.system.orphans import reap_orphans

            reaping = loop.create_task(reap_orphans(), name="orphans")
        try:
            return await stop.run(main())
        finally:
            if reaping is not None:
                reaping.cancel()

    with StopSignals(numbers, grace) as stop:
        on_console_close(lambda: stop(signal.SIGTERM))
        try:
            return asyncio.run(run())
        except asyncio.CancelledError:
            if not stop.received:
                raise
            return 0 if is_daemon else 128 + stop.received[0]


def _handle_hangup() -> None:
    if not _hangup_handlers:
        write_notice("got SIGHUP, but has nothing to reload; SIGTERM stops this command")
    for handler in _hangup_handlers[:]:
        handler()
