"""Spreads the news of a failed peer. Receivers verify each report, so a wrong one costs only a ping.

Times are given in the peer's *intervals* (`PingSchedule.interval`), which are one second on a LAN.

A neighbour of the peer reports to everyone, and repeats that once for nodes that had an outage. Any other node
passes a failure that it has verified on to its own neighbours, which repairs losses. Members that are reached through
a hub are informed by that hub alone.
"""

from bisect import insort
from collections import deque
from collections.abc import Mapping
from math import inf
from uuid import UUID

from covey.discovery.announce.wire import Suspicion

from .actions import Action, SendReport
from .ping_schedule import RETRY, SUSPECT_AFTER, PingSchedule
from .record import PeerRecord, PeerState
from .ring import Ring

_REPEAT_AFTER = 3.0
"""Intervals after a neighbour's exit at which it is reported again. By then, the last packets of the peer have arrived,
and a short outage of a receiver is over."""
_LARGE_RING = 25
_STALL_GRACE = 2.0
"""If the ring has more than `_LARGE_RING` members, a stall is reported only once it has lasted this many intervals.
Every node pings a reported peer, which in a large mesh would add to the load of one that is merely busy."""


class FailureReporter:
    """Queues one node's reports in `actions`. All times are monotonic seconds.

    Attributes:
        heard_any_at: when any peer was last heard.
    """

    def __init__(
        self, ring: Ring, schedule: PingSchedule, records: Mapping[UUID, PeerRecord], actions: deque[Action]
    ) -> None:
        self.heard_any_at = -inf
        self._ring = ring
        self._schedule = schedule
        self._records = records
        self._actions = actions
        self._repeats: deque[tuple[float, UUID]] = deque()

    def unreachable(self, record: PeerRecord, now: float) -> bool:
        """Report a neighbour to everyone, and any other ring member to our neighbours.

        Return False, and report nothing, if this node's own network may be what has failed.
        """
        if not self._is_credible(record, now):
            return False
        if record.health.is_neighbour:
            self.tell_everyone(record.uuid, Suspicion.UNREACHABLE)
            return True
        if record.path.hub is not None:
            return True  # The peer's hub reports it.
        recipients = [other.uuid for other in self._ring.neighbours if other.state is PeerState.ALIVE]
        if recipients:
            self._actions.append(SendReport(record.uuid, Suspicion.UNREACHABLE, recipients))
        return True

    def stall_grace(self, record: PeerRecord) -> float:
        """Return the seconds until a neighbour whose port accepts connections is reported, unless it answers."""
        intervals = _STALL_GRACE if len(self._ring.members) > _LARGE_RING else RETRY
        return intervals * self._schedule.interval(record)

    def departed(self, record: PeerRecord, now: float) -> None:
        """Plan to report a former neighbour to everyone, unless it has returned by then."""
        if self._is_credible(record, now):
            self.plan(record.uuid, now + _REPEAT_AFTER * self._schedule.interval(record))

    def plan(self, uuid: UUID, due: float) -> None:
        """Report a node to everyone at a time, unless it is a peer then."""
        insort(self._repeats, (due, uuid))

    def next_timeout(self) -> float:
        """Return when to call `handle_timeout`; infinite for never."""
        return self._repeats[0][0] if self._repeats else inf

    def handle_timeout(self, now: float) -> None:
        """Send the repeats that are due."""
        while self.next_timeout() <= now:
            _, uuid = self._repeats.popleft()
            record = self._records.get(uuid)
            is_peer = record is not None and record.is_ready
            if not is_peer:
                self.tell_everyone(uuid, Suspicion.UNREACHABLE)

    def _is_credible(self, record: PeerRecord, now: float) -> bool:
        """Whether this node's own network works; a node that hears nobody is probably the one that failed."""
        if record.silence.is_closed:
            return True  # The refusal of the probe has arrived, so this node's network works.
        silence = SUSPECT_AFTER * self._schedule.interval(record) + self._schedule.delay
        return now - self.heard_any_at < silence

    def tell_everyone(self, uuid: UUID, suspicion: Suspicion) -> None:
        """Report a peer by one broadcast on the link, and by unicast beyond it.

        A hub's clients get the report even while they are evasive. The report waits in their connection until they
        resume.
        """
        clients = self._ring.hub_clients
        others = [record for record in self._ring.members if not record.is_evasive and record not in clients]
        off_link = [record.uuid for record in others if record.is_off_link]
        served = [record.uuid for record in clients if record.health.is_on_ring and record.uuid != uuid]
        if others or served:
            is_broadcast = len(off_link) < len(others)
            self._actions.append(SendReport(uuid, suspicion, off_link + served, is_broadcast))
