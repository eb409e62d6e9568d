"""The failure detector: decides when a peer is dead (`docs/liveness.md`).

::

    ALIVE ── pings unanswered, or connection broken ──► EVASIVE ── port closed, or probes unanswered ──► gone
      ▲                                                    │
      └────────────────────── heard ───────────────────────┘

A silent peer is pinged, by datagram or over its connection (`ping_schedule.py`, `pinger.py`). If it stays silent, it
becomes evasive (suspect). Its TCP port is then probed, and other members are asked whether they still hear it.
The peer's kernel gives the strongest evidence: it refuses connections if the process is dead, and accepts them
if the process is merely stopped.

Each node monitors only its neighbours on the ring (`ring.py`), and reports their failures to everyone
(`reporter.py`). A report is never believed. It makes the receiver ping and probe at once, and each of up to two
independent reporters replaces one of the three probes that must fail (but see `mass_failure.py`). A hub monitors the
members whose datagrams it forwards, on behalf of all that cannot reach them.

Only unanswered pings remove a peer, never elapsed time alone, so a pause in this process causes no false
positives. Plain ZRE nodes have fixed timeouts instead (`fixed_times.py`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Protocol
from uuid import UUID

from covey.bounded import BoundedTable
from covey.discovery.announce.wire import Advertisement, Suspicion
from covey.rate_limits import TokenBucket
from covey.rtt import RttEstimator
from covey.unexpected import note

from ..peer import ExitReason, Timings
from .actions import Action, Evidence, Probe, SendPing
from .fixed_times import fixed_times, has_fixed_times
from .goodbyes import GoodbyeChecks
from .mass_failure import MassFailure
from .ping_schedule import PING_AFTER, RETRY, SUSPECT_AFTER, OwnIntervals, PingSchedule
from .pinger import PROBE_TIMEOUT, REPORTED_RETRY, Pinger
from .record import LinkState, PeerRecord, PeerState
from .reporter import FailureReporter
from .ring import Ring
from .timer_heap import TimerHeap

# fmt: off
#                          unit         meaning
_SUSPECT_PINGS = 10      # pings        unanswered before a peer is suspect
_REPORTED_PINGS = 4      # pings        the same, if another member has reported it
_PROBES = 3              # probes       that must fail, because a lossy link drops probes too
_PINGS_PER_PROBE = 8     # pings        that must go unanswered for each of these probes
_MAX_REPORTERS = 2       # members      whose reports each replace a probe
_BRIEF_PINGS = 3         # pings        that must go unanswered in a brief check
_BRIEF_CHECK = 1.0       # intervals    after which it becomes a full one, unless a second member has reported the peer
_NEWER = 0.1             # intervals    by which another member must have heard the peer later than we did
_AFTER_GREETING = 2.0    # intervals    until a peer that greeted is probed again, if it stays silent
_BUSY_PROBE = 30.0       # seconds      at most between two probes of a busy peer with pending calls
_RECONNECT = 4.5         # seconds      at least, if the connection broke and probes are inconclusive
_MOVE_GRACE = 0.3        # intervals    in which a connected peer that moved must announce its new address
_SWEEP_LIMIT = (0.1, 1)  # rate, burst  of pings to all peers after a failure that nobody has reported
_BATCH_SIZE = 25         # peers        that are pinged together when all have to be
_BATCH_DELAY = 0.05      # seconds      between those batches
_EARLY_GOODBYES = 64     # nodes        whose goodbye came before they entered
_PAUSED = 0.5            # seconds      of timer lateness after which this process counts as having been paused
# fmt: on


class Peers(Protocol):
    """The part of the table that the detector uses."""

    records: dict[UUID, PeerRecord]
    actions: deque[Action]

    def suspect(self, record: PeerRecord, *, is_shown: bool = True) -> None:
        """Mark a peer as evasive."""

    def recover(self, record: PeerRecord) -> None:
        """Report that an evasive peer is alive."""

    def exit(self, record: PeerRecord, reason: ExitReason) -> None:
        """Remove a peer, and report its exit."""


class Hubs(Protocol):
    """The part of `Forwarding` that the detector uses."""

    def is_hub(self, member: UUID) -> bool:
        """Whether a member forwards datagrams for this node."""

    def try_detour(self, record: PeerRecord) -> None:
        """Query a suspect peer through every hub."""

    def kept_until(self, record: PeerRecord) -> float:
        """Return until when a peer's silence proves nothing."""


class FailureDetector:
    """Watches all records of a table. All times are monotonic seconds.

    Args:
        own: this node's UUID, which is its position on the ring.
        intervals: returns this node's current intervals.
        rtt: estimates the round-trip time; when replies are slow, all peers get longer.

    Attributes:
        wake_at: when `handle_timeout` is due.
        has_calls: returns whether service calls to or from a peer are pending.
        hubs: None until this node uses one.
    """

    def __init__(
        self,
        peers: Peers,
        own: UUID,
        timings: Timings,
        intervals: Callable[[], OwnIntervals],
        rtt: RttEstimator,
    ) -> None:
        self.wake_at = inf
        self.has_calls: Callable[[UUID], bool] = lambda _uuid: False
        self.hubs: Hubs | None = None
        self.ring = Ring(own)
        self._peers = peers
        self._timings = timings
        self._rtt = rtt
        self._schedule = PingSchedule(own, self.ring, timings, intervals, rtt)
        self._reporter = FailureReporter(self.ring, self._schedule, peers.records, peers.actions)
        self._pinger = Pinger(self.ring, self._schedule, peers.records, peers.actions)
        self._goodbyes = GoodbyeChecks(self._schedule, peers.actions)
        self._mass_failure = MassFailure()
        self._sweep_limit = TokenBucket(*_SWEEP_LIMIT)
        self._timers = TimerHeap()
        self._lost_neighbours: list[PeerRecord] = []
        self._early_goodbyes: BoundedTable[UUID, None] = BoundedTable(_EARLY_GOODBYES)
        """Nodes whose goodbye arrived before they entered; the reply that proved their presence may predate it."""

    # -- membership

    def watch(self, record: PeerRecord, now: float) -> None:
        """Start watching a node."""
        record.heard_at = record.silent_since = now
        self._schedule.start_estimate(record, now)
        self._join_ring(record, now)
        self.plan(record, now if record.needs_ping else self._first_ping_at(record))
        if record.is_ready and record.uuid in self._early_goodbyes:
            del self._early_goodbyes[record.uuid]
            self.said_goodbye(record.uuid, now)

    def advertised(self, record: PeerRecord, advertisement: Advertisement, now: float) -> None:
        """Adopt a node's intervals; one that has a probe interval joins the ring."""
        record.interval = advertisement.interval
        record.probe_interval = advertisement.probe_interval or record.probe_interval
        self._join_ring(record, now)
        if record.is_ready:
            self._plan_by(record, max(now, self._first_ping_at(record)))

    def monitor(self, record: PeerRecord, now: float) -> None:
        """Make a peer a neighbour of this node, its hub, because other members cannot reach it directly."""
        if record not in self.ring.hub_clients:
            self.ring.hub_clients[record] = None
            self._update_neighbours(now)

    def stop_monitoring(self, record: PeerRecord, now: float) -> None:
        """Undo `monitor`."""
        self.ring.hub_clients.pop(record, None)
        self._update_neighbours(now)

    def rerouted(self, record: PeerRecord, now: float) -> None:
        """Handle a peer whose datagrams now travel through a hub, or directly again."""
        if record.path.hub is None and record.is_evasive:  # Until now, the hub was asked in place of a probe.
            record.probe_at = now
        if record.is_on_ring:
            self.ring.remove(record)
            self.ring.add(record)
            self._update_neighbours(now)

    def forget(self, record: PeerRecord) -> None:
        """Stop watching a node."""
        self._timers.set(record, inf)
        self.ring.hub_clients.pop(record, None)
        if record.is_on_ring:
            self.ring.remove(record)
        if record.is_neighbour:
            self._lost_neighbours.append(record)

    def _join_ring(self, record: PeerRecord, now: float) -> None:
        if record.probe_interval and record.is_ready and not record.is_on_ring:
            self.ring.add(record)
            self._update_neighbours(now)

    def _update_neighbours(self, now: float) -> None:
        for record in self._lost_neighbours:
            self._reporter.departed(record, now)
        self._lost_neighbours.clear()
        self.wake_at = min(self.wake_at, max(now, self._reporter.next_timeout()))
        for record in self.ring.update():
            self._plan_by(record, max(now, self._first_ping_at(record)))

    # -- packets from a peer

    def heard(self, record: PeerRecord, now: float) -> None:
        """Handle a packet that provably came from a peer just now."""
        self._schedule.heard(record, now)
        self._reporter.heard_any_at = record.heard_at = record.silent_since = now
        record.is_pinged = False
        record.awaited_since = inf
        if record.is_calm:
            return
        if record.pings and not record.is_evasive and not record.is_connected:
            self._rtt.answered(record.pinged_at, now)
        if record.reporters:
            self._mass_failure.refuted(now)
        record.clear_suspicion()
        if record.is_evasive:
            self._peers.recover(record)
            self._update_neighbours(now)

    def postpone(self, record: PeerRecord, now: float) -> None:
        """Move the timer of a peer that was just heard, which saves a needless wake-up."""
        if self._lost_neighbours:
            self._update_neighbours(now)
        if record.is_calm and self.wake_at > now:
            self._timers.set(record, max(now, self._first_ping_at(record)))
            self.wake_at = self._next_timeout()

    def sighted(self, record: PeerRecord, endpoint: str, now: float, interval: float | None) -> None:
        """Handle a sighting of a connected peer. This never changes the connection's endpoint.

        A sighting with the peer's announcement interval always proves that it is alive. Any other may be a replay.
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
            self._schedule.update_estimate(record, now)
        self.heard(record, now)

    # -- reasons to check a peer

    def ping_all(self, now: float, *, on_link: bool = False) -> None:
        """Ping all unconnected off-link peers until they answer, which also gives them our advertisement.

        Args:
            on_link: include the peers on the link.
        """
        self.ping((record for record in self._peers.records.values() if on_link or record.is_off_link), now)

    def ping(self, records: Iterable[PeerRecord], now: float) -> None:
        """Ping those of these peers that are not connected, in batches, until they answer."""
        for number, record in enumerate(record for record in records if not record.is_connected):
            record.needs_ping = True
            self._plan_by(record, now + _BATCH_DELAY * (number // _BATCH_SIZE))

    def expect_reply(self, record: PeerRecord, now: float) -> None:
        """Monitor a peer like a neighbour until it is heard, because its connection is waiting for a reply."""
        if record.is_on_ring and record.awaited_since == inf:
            record.awaited_since = now
            self._plan_by(record, max(now, self._first_ping_at(record)))

    def link_lost(self, record: PeerRecord, now: float) -> None:
        """Handle a broken connection: the peer is evasive until it is heard again."""
        if has_fixed_times(record):
            if not record.is_evasive:
                self._peers.suspect(record)
            self._peers.actions.append(Probe(record.uuid, record.endpoint))
            self.plan(record, min(fixed_times(record, self._timings)))
        elif record.is_evasive:
            self._pinger.probe(record)
        else:
            since = now - PING_AFTER * self._schedule.interval(record)
            record.awaited_since = record.silent_since = max(record.silent_since, since)
            self._suspect(record, now)

    def hung_up(self, record: PeerRecord, now: float) -> None:
        """Check a member whose connection to this node's hub has ended, unless another one will break, too."""
        if record in self.ring.hub_clients and not record.is_connected:
            record.has_hung_up = True
            record.silent_since = now  # That other members heard it earlier is no evidence.
            self.reported(record.uuid, "hub", Suspicion.UNREACHABLE, now)

    def not_at_hub(self, record: PeerRecord) -> None:
        """Handle a suspect peer whose datagrams every hub returns."""
        record.has_hung_up = True

    def reported(self, uuid: UUID, reporter: UUID | str, suspicion: Suspicion, now: float) -> None:
        """Verify a report about a peer. The `reporter` is a member, or the name of a discovery backend."""
        record = self._peers.records.get(uuid)
        if record is None or has_fixed_times(record) or reporter in record.reporters:
            return
        is_hub = not isinstance(reporter, UUID) or (self.hubs is not None and self.hubs.is_hub(reporter))
        if record.is_left_to_hub and not is_hub:
            return  # A stalled hub would make any such report look true.
        if record.report is None and not self._start_verification(record, reporter, suspicion, now):
            return
        if suspicion is Suspicion.UNREACHABLE and len(record.reporters) < _MAX_REPORTERS:
            if not record.reporters:
                record.report, record.reported_at = suspicion, now
                self._plan_by(record, now)
            record.reporters += (reporter,)

    def _start_verification(
        self, record: PeerRecord, reporter: UUID | str, suspicion: Suspicion, now: float
    ) -> bool:
        """Start verifying a report, unless the peer has just refuted one or the reporter sends too many."""
        if now < record.reported_at + self._schedule.interval(record):
            return False
        member = self._peers.records.get(reporter) if isinstance(reporter, UUID) else None
        if member is not None and not member.report_limit.take(now):
            return False
        record.report, record.reported_at = suspicion, now
        interval = self._schedule.interval(record)
        is_excess = suspicion is Suspicion.UNREACHABLE and self._mass_failure.count_report(now)
        if not record.is_evasive:
            record.silent_since = max(record.silent_since, now - SUSPECT_AFTER * interval)
            record.is_check_brief = is_excess and not (record.is_neighbour or record.is_connected)
            # A healthy peer answers the first ping before that.
            record.probe_at = now + (_BRIEF_CHECK if record.is_check_brief else RETRY) * interval
        self._plan_by(record, now)
        return True

    def said_goodbye(self, uuid: UUID, now: float) -> None:
        """Verify an unauthenticated goodbye: if it is forged, the peer still replies, or its port is open."""
        record = self._peers.records.get(uuid)
        if record is None or not record.is_ready:
            self._early_goodbyes[uuid] = None
        elif record.leaving_since == inf:
            self._goodbyes.start(record, now)
            self.plan(record, now)

    # -- evidence

    def evidence(self, uuid: UUID, found: Evidence, now: float) -> None:
        """Handle the result of a probe."""
        record = self._peers.records.get(uuid)
        if record is None:
            return
        if has_fixed_times(record):
            if found is Evidence.REFUSED and record.is_ready and record.link is LinkState.LOST:
                self._peers.exit(record, "link lost")
        elif found is Evidence.REFUSED and not record.is_connected and self._goodbyes.is_recent(record, now):
            self._peers.exit(record, "goodbye")  # The last messages of a connected peer may still be unread.
        elif record.leaving_since < inf:
            self._goodbyes.probed(record, found, now)
        elif record.is_suspect or (record.pings and found is Evidence.REFUSED):
            record.evidence, record.probe_at, record.report_stall_at = found, inf, inf
            if found is Evidence.REFUSED:
                self._port_closed(record, now)
            elif found is Evidence.SILENT:
                self._probe_failed(record, now)
            else:
                self._port_open(record, now)

    def _port_closed(self, record: PeerRecord, now: float) -> None:
        """Remove a peer. A connected one that was heard recently gets a moment to announce a new address."""
        if not record.is_connected or now - record.heard_at >= (record.interval or 0.0):
            self._declare_dead(record, now)
            return
        if not record.is_evasive:
            self._suspect(record, now)
        record.deadline = min(record.deadline, now + _MOVE_GRACE * self._schedule.interval(record))
        self._plan_by(record, record.deadline)

    def _probe_failed(self, record: PeerRecord, now: float) -> None:
        record.failed_probes += 1
        self._try_detour(record)
        if self._is_unreachable(record, now):
            self._declare_dead(record, now)
            return
        # A process that was killed behind NAT refuses no connection; the only sign is the broken connection.
        has_hung_up = record.is_link_broken and record.path.hub is None and record in self.ring.hub_clients
        # The brief checks of other nodes need a second report.
        is_awaited = bool(record.reporters) and self._mass_failure.is_ongoing(now)
        if record.is_neighbour and (has_hung_up or is_awaited or record.failed_probes == _PROBES - 1):
            self._report(record, now)  # All nodes then make the last probe together.
        interval = self._schedule.interval(record)
        if record.failed_probes >= _PROBES and now < self._kept_until(record):
            record.probe_at = now + _AFTER_GREETING * interval
        else:
            self._pinger.probe(record)
        self._plan_by(record, now + REPORTED_RETRY * interval)

    def _try_detour(self, record: PeerRecord) -> None:
        if self.hubs is not None and not record.is_open:
            self.hubs.try_detour(record)

    def _port_open(self, record: PeerRecord, now: float) -> None:
        record.failed_probes, interval = 0, self._schedule.interval(record)
        if record.reporters:
            self._mass_failure.refuted(now)
        if record.evidence is Evidence.GREETS:
            record.greetings += 1
            record.report, record.reporters = None, ()
            record.probe_at = now + _AFTER_GREETING * interval
            if (
                record.greetings == 1
            ):  # A running process that never answers may be another one, or ignore this node.
                record.suspected_at = now
        elif record.is_neighbour and record.is_evasive:
            self._reporter.stalled(record, now)
        if record.is_evasive:
            # A stopped process gets this time only once, however often it is probed.
            record.deadline = max(record.deadline, record.suspected_at + 2 * self._timings.expired)

    def confirmed_at(self, uuid: UUID, now: float) -> float | None:
        """Return when a peer was last known to be alive, for an indirect ack; None if it may be dead.

        An open port counts, because the backlog of a stopped process may have no room for the asker's probe.
        """
        record = self._peers.records.get(uuid)
        if record is not None and record.is_evasive:
            return now if record.is_open else None
        return record.heard_at if record is not None and record.is_ready else None

    def handle_indirect_ack(self, uuid: UUID, heard_at: float) -> None:
        """Give an evasive peer more time if another member heard it during its silence; a closed port overrules."""
        record = self._peers.records.get(uuid)
        if record is None or not record.is_evasive or has_fixed_times(record):
            return
        known_at = max(record.silent_since, record.indirect_ack_at) + _NEWER * self._schedule.interval(record)
        if heard_at > known_at and record.evidence is not Evidence.REFUSED:
            record.failed_probes, record.indirect_ack_at, record.reporters = 0, heard_at, ()
            self._try_detour(record)
            last = record.silent_since + 2 * self._timings.expired
            record.deadline = max(record.deadline, min(heard_at + self._timings.expired, last))

    # -- verdicts

    def _suspect(self, record: PeerRecord, now: float) -> None:
        interval = self._schedule.interval(record)
        # In a TIPC cluster, the kernel reports when a peer is gone.
        if (
            record.is_open
            or record.is_left_to_neighbours
            or (record.is_on_tipc and record.link is LinkState.UP)
        ):
            timeout = 2 * self._timings.expired
        elif record.link is LinkState.LOST:
            timeout = max(_RECONNECT, interval)
        else:
            timeout = max(self._timings.expired, _PROBES * PROBE_TIMEOUT * interval)
        record.suspected_at, record.deadline = now, now + timeout
        self.plan(record, now + RETRY * interval)
        self._show_if_due(record, now)
        if record.report is None:
            self._pinger.probe(record)
        elif not record.is_left_to_neighbours and not record.is_left_to_hub:
            self._pinger.probe_indirectly(record)  # Its probe has started already.
        if record.is_neighbour:
            self._update_neighbours(now)

    def _show_if_due(self, record: PeerRecord, now: float) -> None:
        self._peers.suspect(record, is_shown=now >= record.silent_since + self._timings.min_evasive)

    def _kept_until(self, record: PeerRecord) -> float:
        """Return until when only a closed port removes a peer: `expired=` says so, or its hub may be restarting."""
        if record.evidence is Evidence.REFUSED:
            return -inf
        until = record.silent_since + self._timings.min_expired
        return until if self.hubs is None else max(until, self.hubs.kept_until(record))

    def _is_unreachable(self, record: PeerRecord, now: float) -> bool:
        """Whether enough probes and pings have failed. Only the time since a report counts towards its discount."""
        if not (record.failed_probes or record.reporters) or now < self._kept_until(record):
            return False
        if record.is_check_brief and not record.is_left_to_hub:
            return self._is_corroborated(record, now) and self._schedule.was_pinged(record, _BRIEF_PINGS)
        needed = _PROBES - len(record.reporters)
        is_verified = now >= self._verified_at(record)
        if record.is_left_to_hub:
            return is_verified and bool(record.reporters and record.pings)
        if not is_verified:
            needed = _PROBES
        return record.failed_probes >= needed and self._schedule.was_pinged(record, needed * _PINGS_PER_PROBE)

    def _verified_at(self, record: PeerRecord) -> float:
        """Return when a reported peer has had as much time as the probes that the reports do not replace."""
        probes = _PROBES - len(record.reporters)
        return record.reported_at + probes * PROBE_TIMEOUT * self._schedule.interval(record)

    def _handle_deadline(self, record: PeerRecord, now: float) -> None:
        """Remove an evasive peer, unless it may be computing: its port is open, and calls are pending."""
        if now < (kept_until := self._kept_until(record)):
            record.deadline = kept_until
            self._retry(record, now)
        elif record.is_open and record.greetings <= 1 and self.has_calls(record.uuid):
            record.evidence = None
            record.deadline = now + min(self._timings.expired, _BUSY_PROBE)
            self._pinger.probe(record)
            self.plan(record, self._pinger.ping(record, now))
        else:
            self._declare_dead(record, now)

    def _declare_dead(self, record: PeerRecord, now: float) -> None:
        if self._goodbyes.is_recent(record, now):
            self._peers.exit(record, "goodbye")
            return
        self._peers.suspect(record)  # Applications see `Evasive` before every failure.
        is_lost = record.is_link_broken or record.evidence is Evidence.REFUSED
        # Nobody else may monitor the peers at its site, which may have failed with it.
        is_unreported = record.is_off_link and record.is_on_ring and not (record.reporters or is_lost)
        self._report(record, now)
        self._peers.exit(record, "link lost" if is_lost else "expired")
        if is_unreported and not record.is_neighbour and self._sweep_limit.take(now):
            self.ping_all(now)
        if record.is_neighbour:
            self._update_neighbours(now)

    def _report(self, record: PeerRecord, now: float) -> None:
        """Report a failed peer, unless others have done so in a mass failure. A hub's clients rely on it alone."""
        if record in self.ring.hub_clients or not self._is_corroborated(record, now):
            self._reporter.unreachable(record, now)

    def _is_corroborated(self, record: PeerRecord, now: float) -> bool:
        return len(record.reporters) == _MAX_REPORTERS and self._mass_failure.is_ongoing(now)

    # -- time

    def plan(self, record: PeerRecord, at: float) -> None:
        """Schedule the next check of a peer."""
        self._timers.set(record, at)
        self.wake_at = min(self.wake_at, at)

    def _plan_by(self, record: PeerRecord, at: float) -> None:
        if at < record.due:
            self.plan(record, at)

    def _first_ping_at(self, record: PeerRecord) -> float:
        if has_fixed_times(record):
            return min(fixed_times(record, self._timings))
        return self._schedule.first_ping_at(record)

    def _next_timeout(self) -> float:
        return min(self._timers.next_due(), self._reporter.next_timeout())

    def handle_timeout(self, now: float) -> None:
        """Check the peers that are due. Time in which this process was asleep or stopped does not count."""
        self._schedule.update_delay(now)
        if (late := now - self.wake_at) > _PAUSED:
            for record in self._peers.records.values():
                record.deadline += late
                record.leaving_since += late
        for record in self._timers.pop_due(now):
            try:
                if record.state is not PeerState.GONE:
                    self._advance(record, now)
            except Exception as error:  # An error with one peer must not stop the checks of others.
                note("the timer of a peer", error)
                if record.state is not PeerState.GONE:
                    self._peers.exit(record, "not responding")
        if self._lost_neighbours:
            self._update_neighbours(now)
        self._reporter.handle_timeout(now)
        self.wake_at = self._next_timeout()

    def _advance(self, record: PeerRecord, now: float) -> None:
        """Advance a peer by one step on the way from silence to its exit."""
        if has_fixed_times(record):
            self._advance_fixed(record, now)
        elif record.leaving_since < inf:
            self._advance_goodbye(record, now)
        elif now >= record.deadline:
            self._handle_deadline(record, now)
        elif self._is_unreachable(record, now):
            self._declare_dead(record, now)
        elif not record.has_open_ping and now < (due := self._schedule.first_ping_at(record)):
            self.plan(record, min(due, record.deadline))
        elif not record.is_evasive and self._is_overdue(record, now):
            self._suspect(record, now)
        else:
            self._retry(record, now)

    def _is_overdue(self, record: PeerRecord, now: float) -> bool:
        if record.report is not None:
            return record.path.hub is not None or record.pings >= _REPORTED_PINGS
        is_silent = now >= record.silent_since + SUSPECT_AFTER * self._schedule.interval(record)
        return is_silent and self._schedule.was_pinged(record, _SUSPECT_PINGS)

    def _retry(self, record: PeerRecord, now: float) -> None:
        if not (record.is_check_brief and self._is_corroborated(record, now)):
            self._pinger.probe_if_due(record, now)
        if record.is_evasive:
            self._show_if_due(record, now)
        # The verdict on a reported peer may follow its first failed probe, or need none.
        if record.reporters and record.pings >= (1 if record.is_check_brief else _REPORTED_PINGS - 1):
            self._try_detour(record)
        self._reporter.report_stall_if_due(record, now)
        self.plan(record, min(self._pinger.ping(record, now), record.report_stall_at))
        if record.is_left_to_hub and record.reporters and (due := self._verified_at(record)) > now:
            self._plan_by(record, due)  # No probe will end then, and pings through a hub are far apart.

    def _advance_goodbye(self, record: PeerRecord, now: float) -> None:
        if self._goodbyes.advance(record, now):
            self._peers.exit(record, "goodbye")
        else:
            self.plan(record, self._pinger.ping(record, now))

    def _advance_fixed(self, record: PeerRecord, now: float) -> None:
        ping_at, evasive_at, expires_at = fixed_times(record, self._timings)
        if now >= expires_at:
            self._peers.exit(record, "link lost" if record.link is LinkState.LOST else "expired")
            return
        if now >= ping_at:
            self._peers.actions.append(SendPing(record.uuid))
            ping_at = inf
        if now >= evasive_at:
            self._peers.suspect(record)
            evasive_at = inf
        self.plan(record, min(ping_at, evasive_at, expires_at))
