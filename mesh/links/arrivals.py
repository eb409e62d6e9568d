"""Nodes that are announced, but not reached yet.

Reaching a node behind NAT takes a check, a call through a hub in each direction, and handshakes. Everything that would
give up without such a node waits here first: `get`, `call`, `wait_for_listeners`, the commands, and leaving.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from uuid import UUID, uuid4

from covey.bounded import BoundedTable
from covey.discovery.sighting import announces

_TIMEOUT = 3.0
"""Seconds without progress after which something is no longer expected."""
_MAX_WAIT = 8.0
"""Seconds after which a wait ends although further nodes keep arriving."""
_MAX_NODES = 20_000


class Arrivals:
    """Tracks the nodes that are about to enter, and the seeds that are about to announce some."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._deadlines: BoundedTable[UUID, float] = BoundedTable(_MAX_NODES)
        """The earliest first."""
        self._known: BoundedTable[UUID, None] = BoundedTable(_MAX_NODES)
        self._changed = asyncio.Event()

    def __bool__(self) -> bool:
        return self._last_deadline() > self._loop.time()

    def expected(self) -> list[UUID]:
        """Return the expected nodes; a seed that has not answered yet has a random uuid."""
        now = self._loop.time()
        return list(takewhile(lambda uuid: self._deadlines[uuid] > now, reversed(self._deadlines)))

    def _last_deadline(self) -> float:
        return next(reversed(self._deadlines.values()), 0.0)

    def announced(self, uuid: UUID) -> None:
        """Expect a covey node, unless it was announced before: nobody waits for attempts to find a lost node again."""
        if announces(uuid) and uuid not in self._known:
            self._known[uuid] = None
            self._expect(uuid)

    def expect_seeds(self, answers: Iterable[asyncio.Future[None]]) -> None:
        """Expect that seeds announce nodes, each until its future is done."""
        for answer in answers:
            self._expect(key := uuid4())
            answer.add_done_callback(partial(self._seed_answered, key))

    def _seed_answered(self, key: UUID, _answer: asyncio.Future[None]) -> None:
        self.settle(key)

    def _expect(self, uuid: UUID) -> None:
        self._deadlines[uuid] = self._loop.time() + _TIMEOUT

    def progressed(self, uuid: UUID) -> None:
        """Give a node more time if it is still expected."""
        if uuid in self._deadlines:
            self._expect(uuid)

    def settle(self, uuid: UUID) -> None:
        """Stop expecting a node, because it has entered or cannot be reached."""
        self._deadlines.pop(uuid, None)
        self._changed.set()

    def close(self) -> None:
        """End all waits."""
        self._deadlines.clear()
        self._changed.set()

    async def wait(self) -> None:
        """Wait until nothing is expected any more."""
        limit = self._loop.time() + _MAX_WAIT
        while self and self._loop.time() < limit:
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(limit, self._last_deadline())):
                    await self._changed.wait()
