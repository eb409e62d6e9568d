"""Keeps one publisher's messages in order for each client, while the broker's covers take turns on a busy link. No I/O.

A publisher says when a cover is *behind*: it has messages waiting that those of other covers overtake. A client that
relies on such a cover gets later messages only when that has reached them. All other clients get them at once.
"""

from collections.abc import Callable, Collection, Hashable
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import NamedTuple
from uuid import UUID

from ..protocol.messages import Batch
from ..sessions.session import ClientRoute, ClientSession

_MAX_DEFERRED_BYTES = 128 << 20
"""Memory limit for deferred messages, each counted once per client. Beyond it, they are delivered out of order."""


class _Deferred(NamedTuple):
    published: int
    serial: int
    """Keeps messages with equal timestamps in order of arrival."""
    batch: Batch
    route: ClientRoute


class ClientOrder[Cover: Hashable]:
    """Defers a client's messages while one of its covers, the broker's subscriptions in the mesh, lags behind.

    Args:
        clients_of: returns the sessions that rely on a cover.

    Attributes:
        behind: by publisher, the covers that are behind, with the timestamp of the last message of each.
    """

    def __init__(self, clients_of: Callable[[Cover], Collection[ClientSession]]) -> None:
        self._clients_of = clients_of
        self.behind: dict[UUID, dict[Cover, int]] = {}
        self._deferred: dict[tuple[UUID, ClientSession], list[_Deferred]] = {}
        """A heap for each publisher and client."""
        self._size = 0
        self._serials = count()

    def fall_behind(self, publisher: UUID, cover: Cover) -> None:
        """Note that a cover lags behind, so that other covers may bring a publisher's later messages first."""
        # How far the cover has got is unknown until its next message, so its clients wait for everything.
        self.behind.setdefault(publisher, {})[cover] = 0

    def advance(self, publisher: UUID, cover: Cover, published: int) -> None:
        """Note that a cover has got a publisher's messages up to a timestamp."""
        if cover in self.behind.get(publisher, ()):
            self.behind[publisher][cover] = published

    def catch_up(self, publisher: UUID, cover: Cover) -> None:
        """Stop waiting for a cover. All its messages must have been routed."""
        covers = self.behind.get(publisher, {})
        covers.pop(cover, None)
        if not covers:
            self.behind.pop(publisher, None)
        self.deliver_due()

    def deliver(self, publisher: UUID, published: int, batch: Batch, route: ClientRoute) -> None:
        """Deliver a message, or defer it until `deliver_due` if an earlier one may still come for its client."""
        key = publisher, route.session
        # A message must not overtake deferred ones, even if its client no longer waits for a cover.
        if key not in self._deferred and self._due_until(*key) == inf:
            route.session.deliver(batch, route)
            return
        heappush(self._deferred.setdefault(key, []), _Deferred(published, next(self._serials), batch, route))
        self._size += batch.memory

    def deliver_due(self) -> None:
        """Deliver the deferred messages that no earlier one can follow any more."""
        for key in [*self._deferred]:
            self._deliver_until(key, self._due_until(*key))
        if self._size > _MAX_DEFERRED_BYTES:
            for key in [*self._deferred]:
                self._deliver_until(key, inf)

    def release(self, session: ClientSession) -> None:
        """Deliver all deferred messages of a session, because it ends or moves."""
        for publisher in self.behind.copy():
            self._deliver_until((publisher, session), inf)

    def _due_until(self, publisher: UUID, session: ClientSession) -> float:
        """Return the timestamp that all of a client's covers have reached; infinite if none of them is behind."""
        until = inf
        for cover, reached in self.behind.get(publisher, {}).items():
            if session in self._clients_of(cover):
                until = min(until, reached)
        return until

    def _deliver_until(self, key: tuple[UUID, ClientSession], until: float) -> None:
        heap = self._deferred.get(key, [])
        while heap and heap[0].published <= until:
            _, _, batch, route = heappop(heap)
            self._size -= batch.memory
            route.session.deliver(batch, route)
            batch.clear_cache()
        if not heap:
            self._deferred.pop(key, None)
