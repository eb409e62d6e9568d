"""Tracks nodes that have been announced but not reached yet.

Reaching a node behind NAT takes a port check, a relay request in each direction, and handshakes. Everything that would
give up without such a node waits here first: `get`, `call`, `wait_for_listeners`, the commands, and leaving.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from math import inf
from uuid import UUID, uuid4

from covey.bounded import BoundedTable
from covey.discovery.sighting import announces

_TIMEOUT = 3.0
"""Seconds without progress after which a node or seed is no longer waited for."""
_MAX_NODES = 20_000


class Arrivals:
    """Tracks the nodes that are about to enter, and the seeds that are about to announce some."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._deadlines: BoundedTable[UUID, float] = BoundedTable(_MAX_NODES)
        """Ordered by deadline."""
        self._announced_at: BoundedTable[UUID, float] = BoundedTable(_MAX_NODES)
        self._seeds: set[UUID] = set()
        self._changed = asyncio.Event()

    def __bool__(self) -> bool:
        return next(reversed(self._deadlines.values()), 0.0) > self._loop.time()

    @property
    def expects_seeds(self) -> bool:
        """Whether a seed is about to announce its nodes."""
        now = self._loop.time()
        return any(self._deadlines.get(key, 0.0) > now for key in self._seeds)

    def expected(self) -> list[UUID]:
        """Return the expected nodes; a seed that has not answered yet has a random uuid."""
        now = self._loop.time()
        return list(takewhile(lambda uuid: self._deadlines[uuid] > now, reversed(self._deadlines)))

    def announced(self, uuid: UUID) -> None:
        """Expect a covey node on its first announcement only, so that attempts to find a lost node delay no caller."""
        if announces(uuid) and uuid not in self._announced_at:
            self._announced_at[uuid] = self._loop.time()
            self._expect(uuid)

    def expect_seeds(self, answers: Iterable[asyncio.Future[None]]) -> None:
        """Expect announcements from each seed until its future is done."""
        for answer in answers:
            self._expect(key := uuid4())
            self._seeds.add(key)
            answer.add_done_callback(partial(self._seed_answered, key))

    def _seed_answered(self, key: UUID, _answer: asyncio.Future[None]) -> None:
        self._seeds.discard(key)
        self.resolve(key)

    def _expect(self, uuid: UUID) -> None:
        self._deadlines[uuid] = self._loop.time() + _TIMEOUT

    def progressed(self, uuid: UUID) -> None:
        """Extend a node's deadline, but only early on: a node that keeps reconnecting may never enter."""
        if uuid in self._deadlines and self._loop.time() < self._announced_at.get(uuid, -inf) + _TIMEOUT:
            self._expect(uuid)

    def resolve(self, uuid: UUID) -> None:
        """Stop expecting a node, because it has entered or cannot be reached."""
        self._deadlines.pop(uuid, None)
        self._changed.set()

    def close(self) -> None:
        """End all waits."""
        self._deadlines.clear()
        self._changed.set()

    async def wait(self) -> None:
        """Wait for the seeds, and then for the nodes that are expected by then.

        Nodes that are announced later do not prolong the wait; a mesh with short-lived programs always has some.
        """
        await self._wait_for([key for key in self.expected() if key not in self._announced_at])
        await self._wait_for(self.expected())

    async def _wait_for(self, keys: list[UUID]) -> None:
        for key in keys:
            while (deadline := self._deadlines.get(key, 0.0)) > self._loop.time():
                self._changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(deadline):
                        await self._changed.wait()
