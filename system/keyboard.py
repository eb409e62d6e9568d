"""Reads single keystrokes, without waiting for Enter, while the program owns the terminal."""

import asyncio
import codecs
import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .terminal import is_in_foreground

_KEY_POLL_INTERVAL = 0.05
"""Polling interval in seconds on Windows, which cannot signal key presses."""
_WINDOWS_KEYS = {38: "\x1b[A", 40: "\x1b[B", 33: "\x1b[5~", 34: "\x1b[6~", 36: "\x1b[H", 35: "\x1b[F"}
"""Maps Windows key codes to the escape sequences for up, down, page up, page down, home and end."""
_FOREGROUND_POLL_INTERVAL = 0.25
"""Seconds between checks whether a background job has returned to the foreground, which shells do not always signal."""


@contextmanager
def read_keys(press: Callable[[str], None], use_screen: Callable[[bool], object]) -> Iterator[None]:
    """Report keystrokes during the block, whenever the program is in the foreground.

    Args:
        press: called with typed characters, or with the escape sequences of other keys.
        use_screen: called with True when the program gets the terminal, also when it comes back from the background,
            and with False before it releases it.
    """
    terminal = _Terminal(press, use_screen)
    terminal.acquire()
    try:
        yield
    finally:
        terminal.close()


if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    class _Event(ctypes.Structure):
        """A console input event. `msvcrt` cannot distinguish the letter à from the start of another key's code."""

        _fields_ = (
            ("kind", wintypes.WORD),
            ("is_down", wintypes.BOOL),
            ("times", wintypes.WORD),
            ("key", wintypes.WORD),
            ("place", wintypes.WORD),
            ("letter", wintypes.WCHAR),
            ("modifiers", wintypes.DWORD),
        )

    _KEY_EVENT = 1
    _MAX_EVENTS = 128

    class _Terminal:
        """The Windows console, which has no background jobs."""

        def __init__(self, press: Callable[[str], None], use_screen: Callable[[bool], object]) -> None:
            self._press = press
            self._use_screen = use_screen
            self._loop = asyncio.get_running_loop()
            self._timer = self._loop.call_later(0, lambda: None)

        def acquire(self) -> None:
            """Take over the console."""
            self._use_screen(True)
            if sys.stdin.isatty():
                self._read(wintypes.HANDLE(msvcrt.get_osfhandle(sys.stdin.fileno())))

        def close(self) -> None:
            """Release the console."""
            self._timer.cancel()
            self._use_screen(False)

        def _read(self, console: wintypes.HANDLE) -> None:
            system = ctypes.windll.kernel32
            count = wintypes.DWORD()
            events = (_Event * _MAX_EVENTS)()
            if system.PeekConsoleInputW(console, events, _MAX_EVENTS, ctypes.byref(count)) and count:
                system.ReadConsoleInputW(console, events, count, ctypes.byref(count))
                pressed = [
                    event for event in events[: count.value] if event.kind == _KEY_EVENT and event.is_down
                ]
                self._press("".join(event.times * _text_of(event.key, event.letter) for event in pressed))
            self._timer = self._loop.call_later(_KEY_POLL_INTERVAL, self._read, console)

    def _text_of(key: int, letter: str) -> str:
        return _WINDOWS_KEYS.get(key, "") if letter == "\0" else letter

else:
    import termios
    import tty

    class _Terminal:
        """The terminal, which the shell gives to one job at a time."""

        def __init__(self, press: Callable[[str], None], use_screen: Callable[[bool], object]) -> None:
            self._press = press
            self._use_screen = use_screen
            self._screen = sys.stdout
            self._keyboard = sys.stdin.fileno() if sys.stdin.isatty() else None
            self._decoder = codecs.getincrementaldecoder(sys.stdin.encoding or "utf-8")("ignore")
            self._settings: list[Any] = []
            self._is_ours = False
            self._loop = asyncio.get_running_loop()
            self._timer = self._loop.call_later(0, lambda: None)
            self._loop.add_signal_handler(signal.SIGCONT, self._on_continue)

        def acquire(self) -> None:
            """Take over the terminal, or check again later if another job has it."""
            if not is_in_foreground(self._screen):
                self._timer = self._loop.call_later(_FOREGROUND_POLL_INTERVAL, self.acquire)
                return
            self._is_ours = True
            self._loop.add_signal_handler(signal.SIGTSTP, self._suspend)
            if self._keyboard is not None:
                try:
                    self._settings = termios.tcgetattr(self._keyboard)
                    tty.setcbreak(self._keyboard)
                    self._loop.add_reader(self._keyboard, self._read, self._keyboard)
                except termios.error:  # It was closed while this job was in the background.
                    self._keyboard = None
            self._use_screen(True)

        def close(self) -> None:
            """Release the terminal."""
            self._timer.cancel()
            self._release()
            self._loop.remove_signal_handler(signal.SIGCONT)

        def _release(self) -> None:
            """Restore the screen and, unless the shell owns the terminal by now, its settings."""
            if not self._is_ours:
                return
            self._is_ours = False
            self._use_screen(False)
            self._loop.remove_signal_handler(signal.SIGTSTP)
            if self._keyboard is not None:
                self._loop.remove_reader(self._keyboard)
                if is_in_foreground(self._screen):
                    with suppress(termios.error):  # It was closed.
                        termios.tcsetattr(self._keyboard, termios.TCSADRAIN, self._settings)

        def _suspend(self) -> None:
            """On Ctrl-Z, release the terminal to the shell and stop."""
            self._release()
            os.kill(os.getpid(), signal.SIGTSTP)
            # SIGTSTP may be ignored or take effect late, so do not retake the terminal immediately.
            self._timer = self._loop.call_later(_FOREGROUND_POLL_INTERVAL, self.acquire)

        def _on_continue(self) -> None:
            """Check who owns the terminal after the program was stopped."""
            self._timer.cancel()
            self._release()
            self.acquire()

        def _read(self, keyboard: int) -> None:
            if not is_in_foreground(self._screen):  # Reading would stop the program.
                self._on_continue()
            elif data := os.read(keyboard, 1024):
                self._press(self._decoder.decode(data))
            else:
                self._loop.remove_reader(keyboard)
