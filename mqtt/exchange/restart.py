"""What a broker records at an orderly stop, so that its stored sessions neither miss nor repeat messages. No I/O."""

import time
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from covey.mesh.topics.message import TopicMessage
from covey.util.values import Value

from ..positions import HISTORY, Position, has_position
from ..protocol.filters import matches

_MAX_INHERITED = 1000
"""The most positions that a run copies from the previous one. A loop of restarts would otherwise accumulate them."""


class Stop(Value):
    """The record of an orderly stop in a broker's file.

    Attributes:
        positions: how far the broker's subscriptions in the mesh had got.
        received: by topic, the timestamp of the kept value that all its subscriptions have received or queued.
        shared_elsewhere: the group and the filter of each shared subscription that has members at another broker.
            That broker delivers the messages of the downtime, so looking back would deliver them twice.
    """

    positions: list[Position]
    received: dict[str, int]
    shared_elsewhere: frozenset[tuple[str, str]] = frozenset()


class Downtime:
    """Recognizes the messages that a broker has missed since its last orderly stop.

    Args:
        positions: those of that stop; none after a crash.
    """

    def __init__(self, positions: Sequence[Position] = ()) -> None:
        self._positions = positions
        self._ended_at = time.monotonic()
        self._matching = lru_cache(1000)(self._find_matching)

    def lookback(self) -> float:
        """Return the seconds for which a restored subscription must look back."""
        now = time.time()
        return max(0.0, now - min((position.since for position in self._positions), default=now))

    def includes(self, message: TopicMessage[Any]) -> bool:
        """Return whether clients had subscribed to a message from before the restart, and have not got it."""
        if not has_position(message) or message.keep:
            return False
        positions = self._matching(message.topic)
        was_wanted = any(message.sent >= position.since for position in positions)
        return was_wanted and not any(position.has_handled(message) for position in positions)

    def _find_matching(self, topic: str) -> list[Position]:
        return [position for position in self._positions if matches(position.pattern, topic)]

    def positions_still_needed(self) -> Sequence[Position]:
        """Return the positions to store again, because a short run may end before it has met all publishers."""
        is_short_run = time.monotonic() < self._ended_at + HISTORY
        return self._positions[-_MAX_INHERITED:] if is_short_run else ()
