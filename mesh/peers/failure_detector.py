"""The failure detector: decides when a peer is dead.

::

    ALIVE ── silent for 1.75 intervals though asked, or connection broken ──► EVASIVE ──► gone
      ▲                                                                          │
      └───────────────────────────────── heard ──────────────────────────────────┘

A silent peer is queried: by datagram if it announces itself, and by PING if it is connected. If it stays
silent, it becomes evasive (suspect). covey then probes its TCP port, and probes it indirectly by asking other
members whether they have heard it more recently.

The peer is declared dead when its host refuses connections to the port, or when the host does not respond at
all: three probes of several connection attempts each and two dozen unanswered queries, which takes 3.55
intervals. A stopped process gets longer, because its kernel still accepts connections, and unlimited time
while service calls are pending, because it may be computing. Only unanswered queries remove a peer, never
elapsed time alone, so a pause in this process causes no false positives.

Plain ZRE nodes neither announce themselves nor answer datagrams, so RFC 36's fixed timeouts apply to them
(`fixed_times`).

A peer also exits when it says GOODBYE, when another node takes over its endpoint, when it restarts, when its
key is no longer accepted, and when it loses messages or stops reading. `connection_checks.py` detects dead
connections to live peers.

`_advance` holds every step from the last sign of life to the exit. Direct and indirect probes only move the
deadline.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Protocol
from uuid import UUID

from covey.discovery.announce.precautions import RttEstimator
from covey.discovery.beacon.pace import phase_of
from covey.unexpected import note

from ..peer import ExitReason, Timings
from .actions import Action, Ask, AskWitness, Evidence, Probe
from .record import LinkState, PeerRecord, PeerState

# fmt: off
#                          unit         reason
# Heard: the peer is ALIVE.
_ASK_FROM = 1.15         # intervals    of silence before a peer is queried; its next announcement may be late
_ASK_BEYOND_FROM = 0.7   # intervals    the same off-link, where only replies are signs of life. Each pair of
#                                       nodes picks a time between the two values, so one query serves both
_ASK_EVERY = 0.05        # intervals    between queries, because datagrams get lost
_MAX_QUESTIONS = 100     # queries      after which a peer is queried only once per interval, to save work
# Silent despite queries: the peer is EVASIVE.
_SILENT = 1.75           # intervals    of silence until a peer is evasive
_QUESTIONS = 10          # queries      unanswered before that, so that a pause in this process does no harm
# Then its port is probed, and other members are asked.
_PROBE = 0.6             # intervals    until a probe times out and is retried
_WITNESSES = 3           # members      that are asked whether they heard the peer
_NEWER = 0.1             # intervals    by which their last sign of life must be newer than ours to count
_AFTER_GREETING = 2.0    # intervals    until a peer that greeted is probed again, if it stays silent
_BUSY_PROBE = 30.0       # seconds      at most between two probes of a busy peer with pending calls
# Dead: its port is closed, or its host does not respond.
_PROBES = 3              # probes       unanswered, because a lossy link drops probes too
_ENOUGH = 24             # queries      unanswered before a silent host is declared dead
_UNPROVEN = 4.5          # seconds      at least, if the connection broke and probes are inconclusive
_MOVES = 0.3             # intervals    in which a connected peer that moved must announce its new address
# A goodbye that may be forged.
_FAREWELL = 0.3          # intervals    in which the peer can refute the goodbye
_RAN_OUT = 4.0           # seconds      at least, if there was no goodbye, but its record in etcd expired
_NO_FAREWELL = 1.0       # intervals    after which the goodbye is ignored if the peer's port is still open
_CLOSING = 0.1           # intervals    until a port that still greeted is probed again; it may be closing
_EARLY_GOODBYES = 64     # nodes        whose goodbye came before they entered
# Peers that do not announce themselves: their interval is estimated.
_MIN_PAUSE = 0.2         # evasive      is the minimum estimate: one second by default
_LEARNED = 0.1           # weight       of the newest sample in the moving average
_OUTLIER = 1.6           # averages     at which a sample is capped, so that one outage cannot add minutes
# Others.
_USUAL = 1.0             # seconds      of the normal interval, to which the option `evasive` refers
_LATE = 0.5              # seconds      of timer lateness after which this process counts as having been paused
_TOGETHER = 25           # peers        off-link that are notified of a local change in one batch
_TURN = 0.05             # seconds      between those batches
# fmt: on
_TIPC = "tipc://"


class Peers(Protocol):
    """The part of the table that the detector uses."""

    records: dict[UUID, PeerRecord]
    actions: deque[Action]

    def suspect(self, record: PeerRecord) -> None:
        """Report a peer as evasive."""

    def exit(self, record: PeerRecord, reason: ExitReason) -> None:
        """Remove a peer, and report its exit."""


class FailureDetector:
    """Watches all records of a table. All times are monotonic seconds.

    Args:
        interval: returns our own announcement interval in seconds.
        promptness: estimates the round-trip time; when replies are slow, all peers get longer.

    Attributes:
        wake_at: when `handle_timeout` is due.
        has_calls: returns whether service calls to or from a peer are pending.
    """

    def __init__(
        self, peers: Peers, timings: Timings, interval: Callable[[], float], promptness: RttEstimator | None
    ) -> None:
        self.wake_at = inf
        self.has_calls: Callable[[UUID], bool] = lambda _uuid: False
        self._peers = peers
        self._timings = timings
        self._own_interval = interval
        self._promptness = promptness or RttEstimator()
        self._delay = 0.0
        self._turn = 0
        self._early_goodbyes: deque[UUID] = deque(maxlen=_EARLY_GOODBYES)
        """Nodes whose goodbye arrived before they entered; the reply that proved their presence may predate it."""

    # -- signs of life

    def watch(self, record: PeerRecord, now: float) -> None:
        """Start watching a node."""
        record.heard_at = record.counted_from = record.beat_at = record.asked_at = now
        record.pause = self._timings.evasive / _SILENT
        self.plan(record, self._query_at(record))
        if record.uuid in self._early_goodbyes:
            self.said_goodbye(record.uuid, now)

    def heard(self, record: PeerRecord, now: float) -> None:
        """Handle a verified sign of life."""
        if record.asked and not record.is_evasive and not record.is_connected:
            self._promptness.answered(record.asked_at, now)
        record.heard_at = record.counted_from = now
        record.asked = 0
        record.is_pinged = False
        record.probe_at = record.leaving_since = inf
        if record.is_evasive:
            record.state = PeerState.ALIVE
            record.deadline = inf
            record.silent = 0

    def sighted(self, record: PeerRecord, endpoint: str, now: float, interval: float | None) -> None:
        """Handle a sighting of a connected peer. This never changes the connection's endpoint.

        A sighting with the peer's announcement interval is always a sign of life. Any other may be a replay.
        If it names a different endpoint, the peer may have moved and its connection may be dead. If the
        connection is broken, it extends the time allowed for reconnecting, up to a limit.
        """
        record.add_endpoint(endpoint)
        is_proven = interval is not None and record.speaks_covey
        if not is_proven and record.link is not LinkState.CONNECTING and endpoint != record.endpoint:
            return
        if not is_proven and record.link is not LinkState.UP:
            record.heard_at = now
            return
        if is_proven:
            record.interval = interval
        else:
            self._update_interval(record, now)
        self.heard(record, now)

    def _update_interval(self, record: PeerRecord, now: float) -> None:
        """Update the estimated interval of a peer that does not announce its own."""
        pause, record.beat_at = now - record.beat_at, now
        if pause >= _LEARNED * record.pause:
            record.pause += _LEARNED * (min(pause, _OUTLIER * record.pause) - record.pause)
            record.pause = max(record.pause, _MIN_PAUSE * self._timings.evasive)

    def inform(self, now: float) -> None:
        """Notify off-link peers of a local change, through queries that are retried until answered."""
        beyond = [one for one in self._peers.records.values() if one.is_beyond and not one.is_connected]
        for number, record in enumerate(beyond):
            record.has_news = True
            self.plan(record, min(record.due, now + _TURN * (number // _TOGETHER)))

    def plan(self, record: PeerRecord, at: float) -> None:
        """Schedule a check of a peer."""
        record.due = at
        self.wake_at = min(self.wake_at, at)

    # -- intervals

    def unit(self, record: PeerRecord) -> float:
        """Return a peer's expected interval, at least our own: nodes on a link slow down at different times."""
        if record.interval is None:
            return record.pause
        return self._shortened(max(record.interval, self._own_interval()))

    def _shortened(self, interval: float) -> float:
        return min(interval, self._timings.evasive * interval / (_USUAL * _SILENT))

    def _query_at(self, record: PeerRecord) -> float:
        """Return when to query a peer if it stays silent."""
        if _has_fixed_times(record):
            return min(fixed_times(record, self._timings))
        if record.is_connected or not record.is_beyond:
            return record.counted_from + _ASK_FROM * self.unit(record) + self._delay
        share = _ASK_BEYOND_FROM + (_ASK_FROM - _ASK_BEYOND_FROM) * phase_of(record.uuid)
        return record.counted_from + share * self.unit(record)

    # -- evidence

    def evidence(self, uuid: UUID, found: Evidence, now: float) -> None:
        """Handle the result of a probe of a peer that is evasive or said goodbye."""
        record = self._peers.records.get(uuid)
        if record is None:
            return
        if _has_fixed_times(record):
            if found is Evidence.REFUSED and record.is_ready and record.link is LinkState.LOST:
                self._peers.exit(record, "link lost")
            return
        is_leaving = record.leaving_since < inf
        if not record.is_evasive and not is_leaving:
            return
        record.probe_at = inf
        record.is_open = found in (Evidence.ACCEPTS, Evidence.GREETS)
        if found is Evidence.REFUSED:
            self._refused(record, now)
        elif is_leaving:
            if found is Evidence.GREETS:
                record.probe_at = now + _CLOSING * self.unit(record)
        elif found is Evidence.SILENT:
            self._unanswered(record)
        else:
            record.silent = 0
            if found is Evidence.GREETS:
                record.suspected_at = now
                record.probe_at = now + _AFTER_GREETING * self.unit(record)
            # A stopped process gets this time only once, however often it is probed.
            record.deadline = max(record.deadline, record.suspected_at + 2 * self._timings.expired)

    def _refused(self, record: PeerRecord, now: float) -> None:
        """Report an exit. A connected peer that was just heard gets a moment to announce a new address."""
        if record.leaving_since < inf:
            self._peers.exit(record, "goodbye" if record.said_goodbye else "link lost")
        elif record.is_connected and now - record.heard_at < (record.interval or 0.0):
            record.deadline = min(record.deadline, now + _MOVES * self.unit(record))
            self.plan(record, min(record.due, record.deadline))
        else:
            self._peers.exit(record, "link lost")

    def _unanswered(self, record: PeerRecord) -> None:
        """Handle an unanswered probe: retry, or report an exit if enough have failed."""
        record.silent += 1
        if record.silent >= _PROBES and self._was_queried(record, _ENOUGH):
            self._peers.exit(record, "link lost" if record.link is LinkState.LOST else "expired")
        else:
            self._start_probes(record)

    def vouched(self, uuid: UUID, heard_at: float) -> None:
        """Extend an evasive peer's deadline if another member has heard it more recently than we have."""
        record = self._peers.records.get(uuid)
        if record is None or not record.is_evasive or _has_fixed_times(record):
            return
        if heard_at > max(record.heard_at, record.vouched_at) + _NEWER * self.unit(record):
            record.silent = 0
            record.vouched_at = heard_at
            last = record.heard_at + 2 * self._timings.expired
            record.deadline = max(record.deadline, min(heard_at + self._timings.expired, last))

    def link_lost(self, record: PeerRecord, now: float) -> None:
        """Handle a broken connection: the peer is evasive until its next sign of life."""
        if _has_fixed_times(record):
            if not record.is_evasive:
                self._peers.suspect(record)
            self._peers.actions.append(Probe(record.uuid, record.endpoint))
            self.plan(record, min(fixed_times(record, self._timings)))
        elif record.is_evasive:
            self._start_probes(record)
        else:
            self._suspect(record, now)

    # -- unauthenticated goodbyes

    def said_goodbye(self, uuid: UUID, now: float, *, ran_out: bool = False) -> None:
        """Verify an unauthenticated goodbye: if it is forged, the peer still replies, or its port is open.

        `ran_out`: the peer's record in etcd expired instead, because it died or lost its connection to etcd.
        """
        record = self._peers.records.get(uuid)
        if record is None and not ran_out:
            self._early_goodbyes.append(uuid)
        if record is None or (record.leaving_since < inf and (ran_out or record.said_goodbye)):
            return
        record.said_goodbye = not ran_out
        record.leaving_since = now
        record.is_open = False
        self.plan(record, now)
        self._peers.actions.append(Probe(uuid, record.endpoint, _FAREWELL * self.unit(record)))

    def _check_goodbye(self, record: PeerRecord, now: float, unit: float) -> None:
        """Query a peer that said goodbye, and report its exit if it does not reply."""
        timeout = _FAREWELL * unit if record.said_goodbye else max(_FAREWELL * unit, _RAN_OUT)
        if now >= record.leaving_since + timeout and not record.is_open:
            self._peers.exit(record, "goodbye" if record.said_goodbye else "expired")
            return
        if now >= record.leaving_since + _NO_FAREWELL * unit:
            record.leaving_since = inf
        elif now >= record.probe_at:
            record.probe_at = inf
            self._peers.actions.append(Probe(record.uuid, record.endpoint, _FAREWELL * unit))
        self._query(record, now, unit)

    # -- time

    def handle_timeout(self, now: float) -> None:
        """Check the peers that are due. Time in which this process was asleep or stopped does not count."""
        wake_at, soon = inf, now + _ASK_EVERY * self._shortened(self._own_interval())
        late = now - self.wake_at
        self._delay = self._promptness.delay(now)
        if late > _LATE:
            for record in self._peers.records.values():
                record.deadline += late
                record.leaving_since += late
        for record in list(self._peers.records.values()):
            if now >= record.due:
                try:
                    self._advance(record, now)
                except Exception as error:  # an error with one peer must not stop the checks of others
                    note("the timer of a peer", error)
                    self._peers.exit(record, "not responding")
            # Batch the checks of peers that are due soon and have no outstanding query.
            wake_at = min(wake_at, max(record.due, soon) if record.is_calm else record.due)
        self.wake_at = wake_at

    def _advance(self, record: PeerRecord, now: float) -> None:
        """Advance a silent peer by one step, from its last sign of life towards its exit."""
        if _has_fixed_times(record):
            self._advance_fixed(record, now)
            return
        unit, query_at = self.unit(record), self._query_at(record)
        is_overdue = now >= record.counted_from + _SILENT * unit
        if record.leaving_since < inf:
            self._check_goodbye(record, now, unit)
        # Busy, not dead: its host accepted the last probe, and calls are pending.
        elif record.is_evasive and now >= record.deadline and record.is_open and self.has_calls(record.uuid):
            record.is_open = False
            record.deadline = now + min(self._timings.expired, _BUSY_PROBE)
            self._start_probes(record)
        # Dead: no probe, reply or other member extended the deadline.
        elif record.is_evasive and now >= record.deadline:
            self._peers.exit(record, "link lost" if record.link is LinkState.LOST else "expired")
        # Heard a moment ago.
        elif not record.asked and now < query_at and not record.has_news:
            record.due = query_at
        # Silent despite queries.
        elif not record.is_evasive and is_overdue and self._was_queried(record, _QUESTIONS):
            self._suspect(record, now)
        # Silent: keep querying.
        else:
            if now >= record.probe_at:
                self._start_probes(record)
            is_first = record.is_calm
            self._query(record, now, unit)
            if is_first:
                # A peer that is queried early still gets the usual time, because off-link replies may be
                # slow.
                record.due = max(record.due, record.counted_from + _ASK_FROM * unit)

    def _was_queried(self, record: PeerRecord, times: int) -> bool:
        """Whether a peer has been queried often enough; once suffices over a connection, which is reliable."""
        return record.asked >= (times if record.interval is not None else 1)

    def _query(self, record: PeerRecord, now: float, unit: float) -> None:
        if not record.asked:
            # Silence while this process was paused does not count, so the peer still gets ten queries first.
            record.counted_from = max(record.counted_from, now - _ASK_FROM * unit)
        record.asked += 1
        record.asked_at = now
        pause = max(_ASK_EVERY * unit, self._delay) if record.asked < _MAX_QUESTIONS else unit
        record.due = min(now + pause, record.deadline)
        record.has_news = False
        self._peers.actions.append(Ask(record.uuid))

    def _suspect(self, record: PeerRecord, now: float) -> None:
        unit = self.unit(record)
        timeout = max(self._timings.expired, _PROBES * _PROBE * unit)
        record.deadline = now + (max(_UNPROVEN, unit) if record.link is LinkState.LOST else timeout)
        record.suspected_at = now
        record.silent = 0
        record.vouched_at = -inf
        self.plan(record, now + _ASK_EVERY * unit)
        self._peers.suspect(record)
        self._start_probes(record)

    def _start_probes(self, record: PeerRecord) -> None:
        """Request a probe of a peer's port, and indirect probes through a few members."""
        record.probe_at = inf
        if record.endpoint.startswith(_TIPC):
            # In a TIPC cluster, the kernel reports when a peer is gone.
            if record.link is LinkState.UP:
                record.deadline = max(record.deadline, record.suspected_at + 2 * self._timings.expired)
        else:
            self._peers.actions.append(Probe(record.uuid, record.endpoint, _PROBE * self.unit(record)))
        others = [
            one.uuid
            for one in self._peers.records.values()
            if one.state is PeerState.ALIVE and one is not record and one.speaks_covey
        ]
        self._turn += 1
        start = self._turn * _WITNESSES % len(others) if others else 0
        for witness in islice(others[start:] + others[:start], _WITNESSES):
            self._peers.actions.append(AskWitness(witness, record.uuid))

    # -- nodes with RFC 36's fixed timeouts

    def _advance_fixed(self, record: PeerRecord, now: float) -> None:
        ping_at, evasive_at, expires_at = fixed_times(record, self._timings)
        if now >= expires_at:
            self._peers.exit(record, "link lost" if record.link is LinkState.LOST else "expired")
            return
        if now >= ping_at:
            self._peers.actions.append(Ask(record.uuid))
            ping_at = inf
        if now >= evasive_at:
            self._peers.suspect(record)
            evasive_at = inf
        record.due = min(ping_at, evasive_at, expires_at)


def _has_fixed_times(record: PeerRecord) -> bool:
    """Whether only the fixed timeouts apply to a node: it is a plain ZRE peer, or not a peer yet."""
    return not record.is_ready or not record.speaks_covey


def fixed_times(record: PeerRecord, timings: Timings) -> tuple[float, float, float]:
    """Return when to send PING, when the peer becomes evasive, and when it is dead; infinite for never.

    A peer with a broken connection is dead `evasive` seconds after its last sign of life, and at most
    `expired` seconds after the break, because beacons may be replayed. A peer that has become unreachable
    gets twice `evasive` seconds. So does a node that sent HELLO but was never reached, after which its
    messages are delivered anyway.
    """
    heard_at, unreached = record.heard_at, min(2 * timings.evasive, timings.expired)
    if not record.is_ready:
        return inf, inf, record.met_at + unreached if record.told else heard_at + timings.expired
    ping_at = inf if record.is_pinged else heard_at + timings.ping
    evasive_at = heard_at + timings.evasive if record.state is PeerState.ALIVE else inf
    if record.link is LinkState.UP:
        return ping_at, evasive_at, heard_at + timings.expired
    if record.link is LinkState.CONNECTING:
        return ping_at, evasive_at, heard_at + unreached
    silent = max(heard_at, record.link_since) + timings.evasive
    return ping_at, evasive_at, min(silent, record.link_since + timings.expired)
