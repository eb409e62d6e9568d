"""Tracks how far the bridge has forwarded one outward pattern, across restarts. No I/O."""

import time
from collections.abc import Iterable
from typing import Any
from uuid import UUID

from covey.mesh.topics.message import TopicMessage
from covey.util.bounded import MAX_NODES, BoundedTable

from ..positions import HISTORY, Position, has_position


class Progress:
    """The last message of each publisher that the bridge has taken from one subscription.

    Args:
        pattern: the subscription's pattern.
        previous: its position at the last orderly stop; None if the bridge does not continue from one.
    """

    def __init__(self, pattern: str, previous: Position | None) -> None:
        self.pattern = pattern
        self._previous = previous
        self._since = time.time() if previous is None else previous.since
        self._next: BoundedTable[UUID, int] = BoundedTable(2 * MAX_NODES)
        """By publisher, one more than the timestamp of its last message."""
        if previous is not None:
            self._next.update((publisher, stop) for publisher, (_, stop) in previous.spans.items())

    def lookback(self) -> float:
        """Return the seconds for which the subscription must look back to continue from the last stop."""
        return 0.0 if self._previous is None else max(0.0, time.time() - self._since)

    def advance(self, message: TopicMessage[Any]) -> bool:
        """Record a message; return False if an earlier run has already forwarded it."""
        if not has_position(message):
            return True
        if self._previous is not None and self._previous.has_handled(message):
            return False
        self._next[message.sender.uuid] = message.published + 1
        return True

    def position(self, unacknowledged: Iterable[TopicMessage[Any]]) -> Position:
        """Return where the next run must continue, which is before the messages that the broker may lack."""
        stops = dict(self._next)
        for message in filter(has_position, unacknowledged):
            publisher = message.sender.uuid
            stops[publisher] = min(stops.get(publisher, message.published), message.published)
        since = max(self._since, time.time() - HISTORY)
        return Position(self.pattern, since, {publisher: (0, stop) for publisher, stop in stops.items()})
