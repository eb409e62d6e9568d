"""Gives published messages to the sessions that subscribe to them. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from .filters import LevelTree
from .messages import Batch
from .session import ClientSession, Wanted

_MOST_CACHED = 100_000
"""Topics whose subscribers are remembered."""


class _Taker(NamedTuple):
    """A session that gets a topic, with what its subscriptions to it say together."""

    session: ClientSession
    qos: int
    no_local: bool
    as_published: bool
    ids: tuple[int, ...]


class _Takers(NamedTuple):
    each: list[_Taker]
    """Sessions that get every message."""
    shared: dict[tuple[str, str], list[_Taker]]
    """Those of whom one gets each message, by group and filter."""


class SubscriptionIndex:
    """The subscriptions of all sessions.

    Attributes:
        serves: returns whether this broker serves a message for the clients of a shared subscription, which may also
            have clients at other brokers.
    """

    def __init__(self) -> None:
        self.serves: Callable[[str, str, Batch], bool] = lambda _group, _name, _batch: True
        self._tree: LevelTree[tuple[ClientSession, str, Wanted]] = LevelTree()
        self._shared: Counter[tuple[str, str]] = Counter()
        """Number of clients by group and filter."""
        self._cached: dict[str, _Takers] = {}
        self._turn = 0
        """Advances with each message for a shared subscription."""

    def subscribe(self, session: ClientSession, name: str, inner: str, wanted: Wanted) -> None:
        """Add or replace a session's subscription: `name` as the client sent it, `inner` without its share."""
        if wanted.group and name not in session.wants:
            self._shared[wanted.group, inner] += 1
        session.wants[name] = wanted
        self._tree.add(inner, (session, inner, wanted), (session, name))
        self._cached.clear()

    def unsubscribe(self, session: ClientSession, name: str, inner: str) -> bool:
        """Remove a subscription; return whether it was there."""
        wanted = session.wants.pop(name, None)
        if wanted is None:
            return False
        if wanted.group:
            self._shared[wanted.group, inner] -= 1
            self._shared += Counter()  # without those at zero
        self._tree.remove(inner, (session, name))
        self._cached.clear()
        return True

    def route(self, batch: Batch) -> None:
        """Give messages to the subscribers of their topic."""
        takers = self._cached.get(batch.topic) or self._find(batch.topic)
        for one in takers.each:
            if not (one.no_local and one.session.client == batch.sender):
                _deliver(one, batch)
        for (group, name), some in takers.shared.items():
            if self.serves(group, name, batch):
                self._share(some, batch)

    def _share(self, takers: list[_Taker], batch: Batch) -> None:
        """Give each message to one of the takers, in turns; those that are connected come first."""
        there = [one for one in takers if one.session.outlet is not None] or takers
        for payload in batch.payloads:
            self._turn += 1
            one = batch if len(batch.payloads) == 1 else batch.with_payloads([payload])
            _deliver(there[self._turn % len(there)], one)

    def shared(self) -> list[tuple[str, str]]:
        """Return group and filter of all shared subscriptions."""
        return sorted(self._shared)

    def is_shared(self, topic: str) -> bool:
        """Whether a topic has shared subscriptions."""
        return bool(self._shared and (self._cached.get(topic) or self._find(topic)).shared)

    def takers(self, topic: str) -> list[ClientSession]:
        """Return the sessions that get every message of a topic."""
        return [one.session for one in (self._cached.get(topic) or self._find(topic)).each]

    def has_takers(self, topic: str) -> bool:
        """Whether a session subscribes to a topic."""
        return any(self._cached.get(topic) or self._find(topic))

    def _find(self, topic: str) -> _Takers:
        by_session: dict[ClientSession, list[Wanted]] = {}
        found = _Takers([], {})
        for session, name, wanted in self._tree.matching(topic):
            if not session.guest.may_read(topic):
                continue
            if wanted.group:
                found.shared.setdefault((wanted.group, name), []).append(_taker(session, [wanted]))
            else:
                by_session.setdefault(session, []).append(wanted)
        found.each.extend(_taker(session, several) for session, several in by_session.items())
        if len(self._cached) >= _MOST_CACHED:
            self._cached.clear()
        self._cached[topic] = found
        return found


def _taker(session: ClientSession, wanted: list[Wanted]) -> _Taker:
    """Return one taker for overlapping subscriptions, so that the client gets one copy of each message."""
    return _Taker(
        session,
        max(one.qos for one in wanted),
        all(one.no_local for one in wanted),
        any(one.as_published for one in wanted),
        tuple(one.identifier for one in wanted if one.identifier),
    )


def _deliver(taker: _Taker, batch: Batch) -> None:
    retain = batch.retain and taker.as_published
    taker.session.deliver(batch, min(taker.qos, batch.qos), taker.ids, retain=retain)
