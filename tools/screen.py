"""A full-screen table that can be scrolled and filtered from the keyboard.

This module imports rich, so import it only when drawing on a terminal.
"""

import logging
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from rich.console import Console
from rich.live import Live
from rich.text import Text

from covey.system.keyboard import read_keys

from .advice import printable

_KEY = re.compile(r"\x1b(?:\[[0-9;]*[A-Za-z~]|O[A-Z])|.", re.S)
_MOVES = {
    "\x1b[A": -1,
    "\x1bOA": -1,
    "\x1b[B": 1,
    "\x1bOB": 1,
    "\x1b[5~": -10,
    "\x1b[6~": 10,
    "\x1b[H": -(10**6),
    "\x1b[1~": -(10**6),
    "\x1b[F": 10**6,
    "\x1b[4~": 10**6,
}
"""How many rows each key scrolls: arrows, page up and down, home and end."""


class Scroller:
    """The filter and scroll position that the user typed."""

    def __init__(self) -> None:
        self.filter = ""
        self.first = 0

    @property
    def words(self) -> list[str]:
        """The words that a row must contain, in lower case."""
        return self.filter.lower().split()

    def press(self, keys: str) -> None:
        """Handle key presses: printable characters edit the filter, and navigation keys scroll."""
        for key in _KEY.findall(keys):
            if key in _MOVES:
                self.first += _MOVES[key]
            elif key in "\x7f\b":
                self.filter = self.filter[:-1]
            elif key == "\x1b":
                self.filter = ""
            elif key.isprintable():
                self.filter += key
                self.first = 0

    def window[T](self, rows: Sequence[T], room: int) -> Sequence[T]:
        """Return the visible rows."""
        self.first = max(0, min(self.first, len(rows) - room))
        return rows[self.first : self.first + room]

    def footer(self, shown: int, matching: int, more: str = "") -> Text:
        """Return a line with the visible range and the available keys."""
        part = ""
        if shown < matching:
            part = f"{self.first + 1}-{self.first + shown} of {matching}; arrow keys scroll; "
        filtered = f"filter: {self.filter} (Esc clears it)" if self.filter else "type to filter"
        return line_of(f"{part}{filtered}; {more}Ctrl-C exits", "reverse")


def text_of(text: str, style: str = "") -> Text:
    """Return drawable text with control characters escaped, because it may come from a peer."""
    return Text(printable(text), style=style)


def line_of(text: str, style: str = "") -> Text:
    """Like `text_of`, but truncated to one line."""
    return Text(printable(text), style=style, no_wrap=True, overflow="ellipsis")


@contextmanager
def full_screen(press: Callable[[str], None], note: Callable[[str], None]) -> Iterator[Live]:
    """Draw on the whole terminal while the program is in the foreground.

    Nothing is drawn in the background, where the shell owns the terminal.

    Args:
        press: called with typed keys.
        note: called with each logged line.
    """
    console = Console()  # A view that crashed would leave the shared console blocked.
    live = Live(console=console, auto_refresh=False, screen=True)

    def use_screen(is_ours: bool) -> None:  # noqa: FBT001
        if is_ours:
            live.start(refresh=True)
        else:
            live.stop()

    with _logged_to(note), read_keys(press, use_screen):
        yield live


@contextmanager
def _logged_to(note: Callable[[str], None]) -> Iterator[None]:
    """Redirect log messages to the view, because writing them to standard error would corrupt it."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.name != "covey.mesh.diagnosis":  # The view shows its message permanently.
                note(" ".join(self.format(record).split()))

    root = logging.getLogger()
    former = root.handlers
    root.handlers = [Handler()]
    try:
        yield
    finally:
        root.handlers = former
