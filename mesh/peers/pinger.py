"""Requests the pings and probes of a silent peer, and paces them.

Times are given in the peer's *intervals* (`PingSchedule.interval`), which are one second on a LAN.
"""

from collections import deque
from collections.abc import Mapping
from uuid import UUID

from .actions import Action, Probe, SendIndirectProbe, SendPing
from .ping_schedule import RETRY, PingSchedule
from .record import PeerRecord, PeerState
from .ring import Ring
from .suspicion import Stage

PROBE_TIMEOUT = 0.6
"""Intervals until a probe fails. A TCP handshake takes a round trip, and an interval is at least 2.5 of those, so this
allows for 1.5. Three probes must also end within the 4 s in which a vanished peer exits."""
REPORTED_RETRY = 0.075
"""Intervals between pings to a reported peer. That is longer than `RETRY`, because all nodes send them at once."""
_FIRST_RETRY = 0.15
"""Intervals from a routine ping to its first retry. This is longer than `RETRY`, so that a slow round trip seldom
causes a second ping."""
_BRIEF_RETRY = 0.2
"""Intervals between the pings of a brief check. Its few pings are spread out, so that one burst of loss does not take
them all."""
_RELAYED_RETRY = 0.4
"""Intervals between pings through a hub. They travel over TCP, so they are late rather than lost, and more would only
queue."""
_MAX_FAST_PINGS = 100
"""Pings after which a peer is pinged only once per interval. A usual verdict takes about half as many, so the peer is
in a grace period, which may last for minutes."""
_MAX_QUEUED_PINGS = 50
_QUEUED_RETRY = 15.0
"""After `_MAX_QUEUED_PINGS` pings through a hub, a stalled peer gets only one in this many intervals. The peer reads
none of them, and its connection to the hub breaks once they fill its receive buffer."""
_EARLY_PROBE_PINGS = 5
"""Pings after which a neighbour's port is checked, about halfway to `SUSPECT_AFTER`. Other nodes learn of a killed peer
only from the report, and must verify that within the same 2 s. With fewer pings, ordinary packet loss would cause
checks."""
_EARLY_TIMEOUT = 0.2
"""Intervals until the early check of a neighbour's port ends. That check only looks for a refusal, and should be over
before the regular probe."""
_INDIRECT_PROBES = 3
"""The number of members that are asked whether they hear a silent peer. One may share the broken path or lose the
datagram, and each further one costs two datagrams for every probe."""


class Pinger:
    """Queues pings and probes in `actions`. All times are monotonic seconds."""

    def __init__(
        self, ring: Ring, schedule: PingSchedule, records: Mapping[UUID, PeerRecord], actions: deque[Action]
    ) -> None:
        self._ring = ring
        self._schedule = schedule
        self._records = records
        self._actions = actions
        self._member_index = 0

    def ping(self, record: PeerRecord, now: float, due: float) -> float:
        """Ping a peer, and return when to check it again. Its reply is not expected before `due`."""
        if _awaits_hub(record) and not record.is_left_to_neighbours:
            return self._ask_hub(record, now, due)
        self._actions.append(SendPing(record.uuid))
        return self._retry_at(record, now, due)

    def _ask_hub(self, record: PeerRecord, now: float, due: float) -> float:
        """Like `ping` for an evasive peer behind a hub, which is asked whether it still hears the peer."""
        silence = record.silence
        # A hub that has just reported a peer is still making its last probe, and has no news yet.
        news_at = record.health.reported_at + PROBE_TIMEOUT * self._schedule.interval(record)
        is_premature = len(silence.reporters) == 1 and now < news_at
        if not is_premature:
            self.probe_indirectly(record)
        # After reporting a peer, a hub forwards nothing to it until it hears the peer again, so further pings are
        # useless.
        is_futile = bool(silence.reporters) and silence.pings > 1
        if not is_futile:
            self._actions.append(SendPing(record.uuid))
        if is_premature and self._schedule.delay:
            # During an overload, retries are far apart, and the verdict must not wait for the next one.
            return min(news_at, silence.deadline)
        return self._retry_at(record, now, due)

    def _retry_at(self, record: PeerRecord, now: float, due: float) -> float:
        """Return when to repeat a ping: not before its reply is `due`, and by the peer's deadline."""
        interval = self._schedule.interval(record)
        delay = _retry_delay(record) * interval
        if record.silence.pings > 1:
            retry_at = self._schedule.retry_at(now, delay)
        elif record.is_suspect or record.path.timing.is_slow:
            retry_at = now + delay
        else:
            # Wait for the path's delay, or each routine ping to a distant peer would be repeated before its reply can
            # arrive.
            retry_at = now + max(delay, record.path.timing.distance + self._schedule.delay + RETRY * interval)
        return min(max(due, retry_at), record.silence.deadline)

    def probe(self, record: PeerRecord, *, needs_port: bool) -> None:
        """Probe a peer's port; if it is evasive, also probe it indirectly."""
        if record.is_left_to_hub and not needs_port:
            return  # `ping` asks the peer's hub instead.
        # A TIPC peer has no TCP port, and the kernel reports its end anyway.
        if not record.is_on_tipc:
            self._actions.append(Probe(record.uuid, record.endpoint, probe_timeout(self._schedule, record)))
        if record.is_evasive:
            self.probe_indirectly(record)

    def probe_early(self, record: PeerRecord) -> None:
        """Check a neighbour's port once before it is suspect, if others depend on our report."""
        if record.silence.pings != _EARLY_PROBE_PINGS:
            return
        if not record.health.is_neighbour:
            return
        if record.is_suspect:
            return  # The peer gets the regular probes.
        if record.is_connected:
            return  # The peer's death would break the connection.
        if len(self._ring.members) <= len(self._ring.neighbours):
            return  # Every member monitors the peer, so none waits for a report.
        timeout = _EARLY_TIMEOUT * self._schedule.interval(record)
        self._actions.append(Probe(record.uuid, record.endpoint, timeout))

    def probe_indirectly(self, record: PeerRecord) -> None:
        """Ask a few members whether they hear a peer, preferably its neighbours, which monitor it."""
        if record.path.hub is not None and not record.health.is_neighbour:
            # Ask the hub that monitors the peer: the one that has reported it, or else the one that forwards for it.
            hubs = (reporter for reporter in record.silence.reporters if isinstance(reporter, UUID))
            self._actions.append(SendIndirectProbe(next(hubs, record.path.hub), record.uuid))
            return

        around = self._ring.around(record.uuid) if record.health.is_on_ring else []
        # Take one member more than needed, so that the rotation below does not ask the same ones every time.
        others = [other for other in around if not other.is_evasive][: _INDIRECT_PROBES + 1]
        if len(others) < _INDIRECT_PROBES:
            alive = (other for other in self._records.values() if other.state is PeerState.ALIVE)
            others = [other for other in alive if other.speaks_covey]
        for _ in range(min(_INDIRECT_PROBES, len(others))):
            self._member_index += 1
            member = others[self._member_index % len(others)]
            self._actions.append(SendIndirectProbe(member.uuid, record.uuid))


def probe_timeout(schedule: PingSchedule, record: PeerRecord) -> float:
    """Return the seconds until a probe fails. They scale with `PingSchedule.interval`, which a report may shorten."""
    return max(PROBE_TIMEOUT * schedule.interval(record), schedule.delay)


def _awaits_hub(record: PeerRecord) -> bool:
    """Whether a peer is evasive, and only its hub can tell why."""
    return record.is_left_to_hub and record.is_evasive


def _retry_delay(record: PeerRecord) -> float:
    """Return the intervals until the next ping."""
    silence = record.silence
    is_forwarded = record.path.hub is not None
    is_queueing = is_forwarded and silence.is_open
    if is_queueing and silence.pings >= _MAX_QUEUED_PINGS:
        return _QUEUED_RETRY
    if record.is_evasive and record.is_stalled:
        return 1.0  # A stalled peer will answer the queued pings when it resumes, so more would not help.
    if silence.pings >= _MAX_FAST_PINGS:
        return 1.0  # So many pings are not lost by chance, so slow down.
    if _awaits_hub(record) and not silence.reporters:
        return 1.0  # The verdict waits for the hub's report, and not for pings.
    if is_forwarded:
        return _RELAYED_RETRY
    if silence.report is not None:
        return _BRIEF_RETRY if silence.stage is Stage.BRIEF else REPORTED_RETRY
    if silence.pings == 1 and record.health.is_on_ring:
        return _FIRST_RETRY
    return RETRY
