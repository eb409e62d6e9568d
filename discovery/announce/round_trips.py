"""Times the round trip to a node, from the first query with a token to its first echo."""

from collections.abc import Container
from math import inf
from uuid import UUID

from covey.util.bounded import BoundedTable

from ..sighting import Place
from .wire import WANTS_REPLY, Notice

_TIMED_TOKENS = 6
_SLOW_REPLY = 0.5
_MAX_ROUND_TRIP = 8.0
"""Seconds after which a reply shows that its sender was stopped or cut off, rather than that the path is slow."""
_MAX_FORWARDED_ROUND_TRIP = 20.0
"""The same through a hub, where a datagram may wait for TCP's congestion window in each direction."""


class RoundTripTimer:
    """The outstanding queries to at most `max_nodes` nodes. Those in `off_link` do not receive our broadcasts."""

    def __init__(self, max_nodes: int, off_link: Container[UUID]) -> None:
        self._off_link = off_link
        self._queries: BoundedTable[int, dict[bytes, float]] = BoundedTable(max_nodes)
        """By `UUID.int`, the tokens of the last queries, and when each was first sent there, until it is echoed."""

    def start(self, uuid: UUID, token: bytes, now: float) -> None:
        """Note the first query with a token. On a slow path, the reply to the previous token may still be due."""
        queries = self._queries.get(uuid.int, {})
        if token not in queries:
            oldest_first = [*queries.items(), (token, now)]
            self._queries[uuid.int] = dict(oldest_first[-_TIMED_TOKENS:])

    def stop(self, notice: Notice, place: Place, now: float) -> float | None:
        """Return the seconds that the first echo of a token took; None if the notice says nothing about the path."""
        queries = self._queries.get(notice.uuid.int, {})
        seconds = now - queries.get(notice.echo, -inf)
        limit = _MAX_ROUND_TRIP if place.relay is None else _MAX_FORWARDED_ROUND_TRIP
        if seconds > limit:
            return None
        queries[notice.echo] = -inf
        # On the link, a query that has the token may be the answer to an earlier broadcast instead. The round trip
        # is then longer than it seems, which matters less than having none for a slow path.
        is_off_link = notice.uuid in self._off_link or place.relay is not None
        if is_off_link or not notice.flags & WANTS_REPLY or seconds > _SLOW_REPLY:
            return seconds
        return None
