"""Portable terminal handling: encodings, background jobs and closed windows."""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from io import RawIOBase
from typing import Any, TextIO

_CLOSE_EVENTS = (2, 5, 6)
"""The Windows event codes that end a console: its window is closed, the user logs off, the system shuts down."""
_MAX_SHUTDOWN_TIME = 10.0
"""Maximum wait in seconds. Windows kills a program five seconds after its console is closed."""
_handlers: list[object] = []
"""Keeps the handlers alive, since Windows may call them for as long as the program runs."""


def unbuffered(stream: TextIO) -> RawIOBase:
    """Return the lowest layer of a standard stream, which reads and writes bytes.

    On Windows it converts UTF-8 for the console, where `os.read` and `os.write` use the console's code page. It has no
    lock, unlike the buffered layers, whose locks the interpreter waits for at exit.
    """
    buffer: Any = stream.buffer
    layer: RawIOBase = getattr(buffer, "raw", buffer)
    return layer


def is_in_foreground(stream: TextIO) -> bool:
    """Whether this program may use a terminal now: a job in the background (`&`, `bg`) leaves it to the shell."""
    if sys.platform == "win32":
        return True
    try:
        return os.tcgetpgrp(stream.fileno()) == os.getpgrp()
    except OSError:  # It is not a terminal, or has no job control.
        return True


def has_terminal() -> bool:
    """Whether this program has a controlling terminal, and one of its standard streams is a terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        return False
    return any(map(os.isatty, range(3)))


@contextmanager
def restored_terminal() -> Iterator[None]:
    """Restore the controlling terminal's settings if the block fails, since an abandoned prompt leaves echo off."""
    if sys.platform == "win32":
        yield
        return

    import termios

    with ExitStack() as stack:
        settings = None
        with suppress(OSError, termios.error):  # There may be no terminal.
            terminal = stack.enter_context(open("/dev/tty", encoding="ascii"))
            settings = termios.tcgetattr(terminal)
        try:
            yield
        except BaseException:
            if settings is not None and is_in_foreground(terminal):
                with suppress(termios.error):  # It was closed.
                    # Flushing keeps a partly typed passphrase from reaching the shell.
                    termios.tcsetattr(terminal, termios.TCSAFLUSH, settings)
            raise


def on_console_close(close: Callable[[], object]) -> None:
    """On Windows, call `close` from another thread when the console closes, and let the program end by itself.

    Other systems send a signal.
    """
    if sys.platform == "win32":
        import ctypes

        def handle(event: int) -> int:
            if event not in _CLOSE_EVENTS:
                return 0
            close()
            time.sleep(_MAX_SHUTDOWN_TIME)  # Windows ends the program as soon as this returns
            return 1

        _handlers.append(ctypes.WINFUNCTYPE(ctypes.c_int, ctypes.c_uint)(handle))
        ctypes.windll.kernel32.SetConsoleCtrlHandler(_handlers[-1], 1)
