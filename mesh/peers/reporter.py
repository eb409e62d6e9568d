"""Spreads the news of a failed peer. Receivers verify each report, so a wrong one costs only a ping.

A neighbour of the peer reports to everyone, and repeats that once for nodes that had an outage. Any other node
passes a failure that it has verified on to its own neighbours, which repairs losses.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from math import inf
from uuid import UUID

from covey.discovery.announce.wire import Suspicion

from .actions import Action, SendReport
from .record import PeerRecord
from .ring import Ring


class Reporter:
    """Queues one node's reports in `actions`. All times are monotonic seconds."""

    def __init__(self, ring: Ring, records: Mapping[UUID, PeerRecord], actions: deque[Action]) -> None:
        self._ring = ring
        self._records = records
        self._actions = actions
        self._repeats: deque[tuple[float, UUID]] = deque()

    def tell_everyone(self, uuid: UUID, suspicion: Suspicion) -> None:
        """Report a peer by one broadcast on the link, and by unicast beyond it."""
        others = [one for one in self._ring.members if not one.is_evasive]
        off_link = [one.uuid for one in others if one.is_beyond]
        if others:
            self._actions.append(SendReport(uuid, suspicion, off_link, broadcast=len(off_link) < len(others)))

    def tell_neighbours(self, uuid: UUID) -> None:
        """Pass a verified failure on."""
        if recipients := [one.uuid for one in self._ring.neighbours if one.is_ready and not one.is_evasive]:
            self._actions.append(SendReport(uuid, Suspicion.UNREACHABLE, recipients))

    def repeat_at(self, uuid: UUID, due: float) -> None:
        """Report a departed peer to everyone later, unless it has returned by then."""
        self._repeats.append((due, uuid))

    def next_timeout(self) -> float:
        """Return when to call `handle_timeout`; infinite for never."""
        return self._repeats[0][0] if self._repeats else inf

    def handle_timeout(self, now: float) -> None:
        """Send the repeats that are due."""
        while self.next_timeout() <= now:
            _, uuid = self._repeats.popleft()
            if uuid not in self._records:
                self.tell_everyone(uuid, Suspicion.UNREACHABLE)
