"""Waits for events, and looks now and then for the changes that no event reports."""

import asyncio
from contextlib import suppress
from math import inf
from typing import Any, Final

from covey.errors import SocketClosed
from covey.util import timers

from .waiting import Pending, WaitQueue

_PAUSE_SHARE: Final = 1 / 8
_MAX_PAUSE: Final = 0.1
"""A pause without an event lasts this fraction of the whole wait so far, up to this many seconds. A short program on a
LAN thus ends promptly, and a long wait on a slow link costs few wake-ups."""


class Pauses:
    """The pauses between the checks of one wait.

    Args:
        changed: signals the events that end a pause.
        shortest: the seconds of the first pauses, if no event ends them.
    """

    def __init__(self, changed: WaitQueue, shortest: float) -> None:
        self._changed = changed
        self._shortest = shortest
        self._clock = asyncio.get_running_loop().time
        self._began = self._clock()

    async def next(self, deadline: float = inf, pending: Pending[Any] | None = None) -> None:
        """Wait until the next check is due, at the latest until a loop time.

        Args:
            pending: the items that the last check has found. An event ends the pause only if none of them
                remains, because each check visits all items.
        """
        now = self._clock()
        pause = max(self._shortest, min(_PAUSE_SHARE * (now - self._began), _MAX_PAUSE))
        due = min(now + pause, deadline)
        try:
            with suppress(TimeoutError):
                async with timers.timeout_at(due):
                    await (self._changed.wait() if pending is None else pending.wait(self._changed))
        except SocketClosed:
            await asyncio.sleep(due - now)  # A closed socket has no further events.
