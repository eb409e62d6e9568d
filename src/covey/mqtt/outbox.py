"""Publishes in the mesh, in order, what clients publish: at once where nothing has to wait."""

from __future__ import annotations

import asyncio
import logging
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from covey.errors import CoveyError
from covey.unexpected import note

_log = logging.getLogger(__name__)
_HASTE = 10.0
"""Seconds after that in which nobody is waited for."""
_MOST_WAITING = 10_000
_MOST_OCTETS = 16 << 20
"""Work that waits, and the octets in it; beyond that, clients are not read."""
Work = Coroutine[Any, Any, object]


class Outbox:
    """Does work one after the other.

    Args:
        paused: called with True when much work waits, and with False when all is done.
        patience: seconds to wait for subscribers whose queue is full. After that, they miss messages.

    Attributes:
        refused: number of messages that the mesh did not accept.
    """

    def __init__(self, paused: Callable[[bool], None], patience: float = 1.0) -> None:
        self._patience = patience
        self.refused = 0
        self._paused = paused
        self._is_paused = False
        self._waiting: deque[tuple[Work, Callable[[], Work] | None, int]] = deque()
        """The first one is being done."""
        self._octets = 0
        self._wake = asyncio.Event()
        self._hurries_until = 0.0

    @property
    def may_wait(self) -> bool:
        """Whether work should wait for subscribers whose queue is full."""
        return not self._hurries_until or asyncio.get_running_loop().time() > self._hurries_until

    def do(self, work: Work, otherwise: Callable[[], Work] | None = None, octets: int = 0) -> None:
        """Do something after all else.

        Args:
            work: usually finishes at once.
            otherwise: returns what is done in place of it if it takes too long.
            octets: that it occupies until it is done.
        """
        if not self._waiting:
            try:
                rest = begin(work)
            except Exception as error:
                self._note(error)
                return
            if rest is None:
                return
            work = rest
        self._waiting.append((work, otherwise, octets))
        self._octets += octets
        self._wake.set()
        is_much = len(self._waiting) > _MOST_WAITING or self._octets > _MOST_OCTETS
        if is_much and not self._is_paused:
            self._is_paused = True
            self._paused(True)

    async def run(self) -> None:
        """Do what has to wait, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            await self.finish()

    async def finish(self) -> None:
        """Do all that waits."""
        while self._waiting:
            work, otherwise, octets = self._waiting[0]
            try:
                await self._finish_one(work, otherwise)
            except Exception as error:
                self._note(error)
            finally:
                self._waiting.popleft()
                self._octets -= octets
        if self._is_paused:
            self._is_paused = False
            self._paused(False)

    async def _finish_one(self, work: Work, otherwise: Callable[[], Work] | None) -> None:
        if otherwise is None:
            await work
            return
        try:
            async with asyncio.timeout(self._patience):
                await work
        except TimeoutError:
            self._hurries_until = asyncio.get_running_loop().time() + _HASTE
            await otherwise()

    def _note(self, error: Exception) -> None:
        if not isinstance(error, CoveyError):
            note("a message of an MQTT client", error)
            return
        self.refused += 1  # it concerns this message alone
        if self.refused == 1:
            _log.warning(
                "a message of an MQTT client did not reach the mesh: %s (further ones are only counted)",
                error,
            )


def begin(work: Work) -> Work | None:
    """Run a coroutine until it has to wait; return the rest of it, None if there is none."""
    try:
        waits_for = work.send(None)
    except StopIteration:
        return None
    return _go_on(work, waits_for)


@types.coroutine
def _go_on(work: Work, waits_for: Any) -> Generator[Any, Any, None]:
    """Do the rest of a coroutine that waits for something."""
    while True:
        try:
            try:
                given = yield waits_for
            except BaseException as error:
                waits_for = work.throw(error)
            else:
                waits_for = work.send(given)
        except StopIteration:
            return
