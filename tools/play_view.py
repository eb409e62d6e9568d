"""The terminal view of `covey play`: a progress bar, and keys to pause and step.

This module imports rich, so import it only when drawing on a terminal.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf

from rich.console import Group
from rich.progress_bar import ProgressBar
from rich.table import Table

from covey.recording.player import Player
from covey.tools.advice import printable
from covey.tools.screen import full_screen, line_of

_REDRAW_INTERVAL = 0.1
"""Seconds between redraws."""


@asynccontextmanager
async def play_view(player: Player, title: str) -> AsyncIterator[None]:
    """Draw the playback view for the duration of the block. Space pauses it, and `n` publishes the next message."""
    notes: list[str] = []

    def press(keys: str) -> None:
        for key in keys:
            if key == " ":
                player.clock.toggle_pause()
            elif key == "n":
                player.clock.step()

    async def draw() -> None:
        while True:
            live.update(render(player, title, notes[-5:]), refresh=True)
            await asyncio.sleep(_REDRAW_INTERVAL)

    with full_screen(press, notes.append) as live:
        drawing = asyncio.create_task(draw(), name="view of the playback")
        try:
            yield
        finally:
            drawing.cancel()


def render(player: Player, title: str, notes: list[str]) -> Group:
    """Render the title, progress bar, state and recent log lines."""
    clock = player.clock
    position = min(clock.position, player.length or inf)
    if clock.is_paused:
        state = "paused"
    elif clock.rate == 1:
        state = "playing"
    else:
        state = f"{clock.rate:g} times as fast"
    bar = Table.grid()  # The bar alone has no trailing newline.
    bar.add_row(ProgressBar(total=player.length or None, completed=position))
    length = f" of {player.length:.1f}" if player.length else ""
    return Group(
        line_of(title, "bold"),
        bar,
        line_of(f"{position:.1f}{length} s, {state}", ""),
        line_of(f"{player.messages} messages, the last one on {printable(player.topic)}", ""),
        *(line_of(note, "yellow") for note in notes),
        line_of("space: pause or continue; n: next message; Ctrl-C: exit", "reverse"),
    )
