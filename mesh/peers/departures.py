"""Interprets every sign that a node has left or failed, and chooses the reason. Only this module makes peers exit.

Some times are given in a peer's *intervals* (`PingSchedule.interval`), which are one second on a LAN.

A goodbye that may be forged, or may have overtaken the peer's last messages, counts only if the peer does not refute
it in time. A connected peer refutes it by answering a PING, and any other by a datagram or an open port.
TIPC's report that a service was withdrawn cannot be refuted. It is only delayed, as it may have overtaken a goodbye.
"""

from collections import deque
from collections.abc import Callable, Mapping
from math import inf
from typing import Protocol, get_args
from uuid import UUID

from covey.discovery.announce.wire import Suspicion
from covey.discovery.sighting import Sighting
from covey.util import timeouts
from covey.util.bounded import BoundedTable
from covey.util.logs import get_logger

from ..peer import ExitReason, ExpulsionReason, Timings
from .actions import Action, Evidence, Probe, SendPing
from .host import MembershipHost
from .ping_schedule import PingSchedule
from .record import ConnectionState, PeerRecord

_log = get_logger(__name__)
_PING_TIMEOUT = 1.0
"""Seconds in which a connected peer can refute its goodbye; at most `evasive`. That allows TCP to retransmit the PING
or its reply. A peer that has really left closes the connection, which ends the wait sooner."""
_TIMEOUT = 0.3
"""Intervals in which an unconnected peer can refute its goodbye. Several pings fit into that, and a real exit may be
this much late."""
_OPEN_PORT_GRACE = 0.7
"""Intervals after `_TIMEOUT` at which a goodbye is ignored if the peer's port is still open. A node that leaves closes
its port within about a second (`Timings.leaving`)."""
_CLOSING = 0.1
"""Intervals until the port of a peer that has said goodbye is probed again, if it still greeted. The port may be about
to close, and the peer's exit waits for the result."""
_MEMORY = 5.0
"""Intervals after a goodbye in which the peer's failure still counts as an orderly exit. That is longer than it takes
to detect a vanished peer. A longer time would let one forged goodbye suppress the last words of a later crash."""
_MAX_EARLY = 64
"""Maximum number of nodes that are remembered because their goodbye came before they entered. That race is rare and
short, and anybody can send goodbyes in an open mesh."""
_MAX_IGNORED = 2048
"""Maximum number of nodes that are ignored because they have left, or belong to another mesh. Forgetting one costs only
a needless attempt to connect."""
_FORGEABLE = frozenset({"beacon", "etcd"})
"""Backends whose goodbyes anybody can send in an open mesh."""
_EXPIRING = frozenset({"mdns", "etcd"})
"""Backends whose goodbye may only mean that a record has expired. Such a goodbye is ignored while the connection
works."""
_EXPULSIONS = frozenset[ExitReason](get_args(ExpulsionReason))
FINAL_REASONS = frozenset[ExitReason]({"goodbye", "withdrawn", "replaced"}) | (_EXPULSIONS - {"new secret"})
"""A peer that has exited for one of these reasons is not looked for again."""


class Detector(Protocol):
    """The part of the failure detector that verifies departures."""

    schedule: PingSchedule
    host: MembershipHost

    def plan(self, record: PeerRecord, at: float) -> None:
        """Schedule the next check of a peer."""

    def reported(self, uuid: UUID, reporter: UUID | str, suspicion: Suspicion, now: float) -> None:
        """Verify a report about a peer."""


class Departures:
    """Decides whether and why the nodes in `records` exit. All times are monotonic seconds."""

    def __init__(
        self,
        records: Mapping[UUID, PeerRecord],
        actions: deque[Action],
        timings: Timings,
        detector: Detector,
        remove: Callable[[PeerRecord, ExitReason], None],
    ) -> None:
        self._records = records
        self._actions = actions
        self._timings = timings
        self._detector = detector
        self._interval = detector.schedule.interval
        self._exit = remove
        self._early: BoundedTable[UUID, None] = BoundedTable(_MAX_EARLY)
        """Nodes whose goodbye arrived before they entered; the reply that proved their presence may predate it."""
        self.ignored_until: BoundedTable[UUID, float] = BoundedTable(_MAX_IGNORED)
        """Until when sightings of a node cause no connection, unless it sends HELLO."""

    # -- goodbyes

    def reported(self, sighting: Sighting, now: float, *, is_protected: bool) -> bool:
        """Handle a backend's report that a node has left or is out of reach; return whether it has certainly left."""
        uuid = sighting.uuid
        via = sighting.via
        record = self._records.get(uuid)
        if sighting.out_of_reach:
            if record is not None:
                self._out_of_reach(record, via, now)
            return False

        is_withdrawn = via == "tipc"
        is_forgeable = via in _FORGEABLE and not is_protected
        is_certain = via != "mdns" and not is_forgeable
        state = ConnectionState.NONE if record is None else record.connection.state
        if via in _EXPIRING and state is ConnectionState.UP:
            return is_certain  # The connection will show whether the node has left.

        if record is not None and record.is_ready:
            if via == "mdns" and state is not ConnectionState.LOST:
                # An mDNS record that was not renewed in time does not prove that the node has left.
                return False
            if _needs_verifying(record, via, is_forgeable=is_forgeable):
                self.verify(uuid, now, is_withdrawn=is_withdrawn)
                # Returning True makes the caller ignore the node's datagrams. After a withdrawal, its goodbye may still
                # be among them, so return False.
                return is_certain and not is_withdrawn

        if is_forgeable and state is ConnectionState.NONE:
            self._early[uuid] = None  # If the node enters after all, its goodbye is verified then.
        self.left(uuid, now, "withdrawn" if is_withdrawn else "goodbye")
        return is_certain

    def _out_of_reach(self, record: PeerRecord, via: str, now: float) -> None:
        """Handle a node that a backend can no longer reach. That is final only if the node is reached over TIPC."""
        if record.is_on_tipc:
            self._exit(record, "out of reach")
        elif via == "etcd" and not record.is_connected:
            self._detector.reported(record.uuid, via, Suspicion.UNREACHABLE, now)

    def left(self, uuid: UUID, now: float, reason: ExitReason = "goodbye") -> None:
        """Remove a node that has certainly left, and ignore the sightings that may predate that."""
        self.ignored_until[uuid] = now + self._timings.departed
        if (record := self._records.get(uuid)) is not None:
            self._exit(record, reason)

    def verify(self, uuid: UUID, now: float, *, is_withdrawn: bool = False) -> None:
        """Start verifying a goodbye or a withdrawal, now or when the node enters."""
        record = self._records.get(uuid)
        if record is None or not record.is_ready:
            self._early[uuid] = None
            return
        leaving = record.leaving
        if leaving.is_verifying:
            if not is_withdrawn:
                leaving.has_said_goodbye = True
            return

        _log.debug("%s (%s): its goodbye is being verified", uuid, record.name)
        leaving.said_at = now
        leaving.is_withdrawn = is_withdrawn
        leaving.has_said_goodbye = not is_withdrawn
        leaving.has_open_port = False
        if is_withdrawn and not record.is_connected:
            # Only wait, and do not probe: a closed port would confirm the withdrawal before a goodbye beacon is read.
            leaving.confirm_at = now + self._timings.last_messages
            self._detector.plan(record, leaving.confirm_at)
            return
        if not record.is_connected:
            leaving.confirm_at = now + _TIMEOUT * self._interval(record)
            self._probe(record)
            self._detector.plan(record, now)
            return

        if record.is_broken:
            leaving.confirm_at = now + self._timings.last_messages
        else:
            leaving.confirm_at = now + min(_PING_TIMEOUT, self._timings.evasive)
        if not is_withdrawn:
            leaving.refuting_ping = record.session.pings_sent + 1
            self._actions.append(SendPing(uuid))
        self._detector.plan(record, leaving.confirm_at)

    def topics_ended(self, uuid: UUID) -> None:
        """Note a publisher's final frame, so that its exit counts as orderly even if its goodbye datagrams are lost."""
        if (record := self._records.get(uuid)) is not None:
            record.leaving.has_ended_topics = True

    def program_failed(self, uuid: UUID) -> None:
        """Note a peer's statement that its program has failed, which its exit will report."""
        if (record := self._records.get(uuid)) is not None:
            record.leaving.has_failed = True

    def entered(self, record: PeerRecord, now: float) -> None:
        """Verify the goodbye of a new peer if that has arrived already."""
        if record.uuid in self._early:
            del self._early[record.uuid]
            self.verify(record.uuid, now)

    def answered(self, record: PeerRecord, ping: float = 0) -> None:
        """Handle the reply to a PING, or by default any other sign of life."""
        leaving = record.leaving
        if not leaving.is_verifying:
            return
        if leaving.is_withdrawn:
            return  # TIPC has reported the node's end, so this sign of life was sent before that.
        if ping < leaving.refuting_ping:
            return  # The reply is to an earlier PING, and may have been sent before the goodbye.
        _log.debug("%s (%s) has refuted its goodbye", record.uuid, record.name)
        leaving.confirm_at = inf
        leaving.refuting_ping = 0

    def probed(self, record: PeerRecord, found: Evidence, now: float) -> bool:
        """Handle the result of a probe; return False if it does not concern a goodbye."""
        # A closed port confirms the goodbye only without a connection, on which last messages may still be unread.
        is_gone = found is Evidence.REFUSED and not record.is_connected
        if is_gone and self.is_leaving(record, now):
            self._confirm(record, now)
            return True

        leaving = record.leaving
        if not leaving.is_verifying:
            return False
        if not leaving.is_probed:
            # This goodbye is not verified by probes, so the probe began earlier, and an open port refutes nothing.
            return True
        leaving.has_open_port = found in (Evidence.ACCEPTS, Evidence.GREETS)
        if found is Evidence.GREETS:
            leaving.reprobe_at = now + _CLOSING * self._interval(record)
        else:
            leaving.reprobe_at = inf
        return True

    def connection_lost(self, record: PeerRecord, now: float) -> bool:
        """Handle a broken connection; return whether it confirms a goodbye."""
        leaving = record.leaving
        if not leaving.is_verifying:
            return False
        # Wait a moment, because the peer's last messages and its GOODBYE may still be unread.
        if record.speaks_covey:
            leaving.confirm_at = min(leaving.confirm_at, now + self._timings.last_messages)
            self._detector.plan(record, leaving.confirm_at)
        else:
            self._confirm(record, now)
        return True

    def advance(self, record: PeerRecord, now: float) -> None:
        """Take the next step in verifying a goodbye."""
        leaving = record.leaving
        if now >= leaving.confirm_at:
            if self._awaits_last_messages(record, now):
                leaving.confirm_at = now + self._timings.last_messages
                return
            if not leaving.has_open_port:
                self._confirm(record, now)
                return
            if now >= leaving.confirm_at + _OPEN_PORT_GRACE * self._interval(record):
                self.answered(record)  # A port that stays open refutes the goodbye.
                return
        if leaving.is_probed and now >= leaving.reprobe_at:
            self._probe(record)

    def _confirm(self, record: PeerRecord, now: float) -> None:
        self.left(record.uuid, now, record.leaving.reason)

    def _awaits_last_messages(self, record: PeerRecord, now: float) -> bool:
        """Whether the last messages of a peer that has said goodbye are unread, or may still arrive."""
        if not record.is_connected:
            return False
        if not record.speaks_covey:
            return False  # A plain ZRE node sends no GOODBYE to wait for.
        last_sign_at = max(record.leaving.said_at, record.session.received_at)
        return self.expects_messages(record, last_sign_at, now)

    def expects_messages(self, record: PeerRecord, last_sign_at: float, now: float) -> bool:
        """Whether an ended peer's messages are still unread at this node, or still arriving on an open connection."""
        host = self._detector.host
        if host.has_unread(record.uuid):
            return True
        is_recent = now < last_sign_at + timeouts.LATE_GOODBYE.at(record.path.timing.rtt)
        return is_recent and host.has_incoming(record.uuid)

    def paused(self, record: PeerRecord, seconds: float, now: float) -> None:
        """Extend a peer's time to refute its goodbye by the part of this process's pause that followed the goodbye."""
        record.leaving.confirm_at += min(seconds, now - record.leaving.said_at)

    def is_leaving(self, record: PeerRecord, now: float) -> bool:
        """Whether a peer has ended its topics, or its goodbye is being verified or seemed refuted only a moment ago.

        A refutation may be false: the peer's last pings arrive on another socket and may be read after the goodbye, and
        a busy peer closes its port late.
        """
        leaving = record.leaving
        if leaving.has_ended_topics or leaving.is_verifying:
            return True
        return now < leaving.said_at + _MEMORY * self._interval(record)

    def _probe(self, record: PeerRecord) -> None:
        record.leaving.reprobe_at = inf
        if not record.is_left_to_hub:
            self._actions.append(Probe(record.uuid, record.endpoint, _TIMEOUT * self._interval(record)))

    # -- failures

    def failed(self, record: PeerRecord, now: float) -> None:
        """Remove a node that the failure detector has given up."""
        if self.is_leaving(record, now):
            self._confirm(record, now)
        elif record.is_link_lost:
            self._exit(record, "link lost")
        else:
            self._exit(record, "expired")

    def connection_dead(self, record: PeerRecord) -> None:
        """Remove a plain ZRE peer whose connection has failed a check. Its session cannot move to a new one."""
        self._exit(record, "moved" if record.connection.moved_to else "link lost")

    def session_broken(self, record: PeerRecord, *, by_hello: bool) -> None:
        """Remove a peer that has sent a HELLO which cannot resume its session, or else has skipped a message."""
        self._exit(record, "restarted" if by_hello else "messages lost")

    def abandon(self, uuid: UUID) -> None:
        """Remove a peer that reads nothing, or whose state an internal error has left uncertain."""
        if (record := self._records.get(uuid)) is not None:
            self._exit(record, "not responding")

    def replace(
        self, record: PeerRecord | None, now: float, *, unless_up: bool, is_proven: bool = False
    ) -> None:
        """Remove the previous owner of an endpoint that a new node now uses; `unless_up` spares a connected one.

        Machines behind NAT can have the same address, and a report may be outdated. A node that announces itself is
        therefore removed only if both have proved that address by a datagram. Otherwise a probe asks for the owner.
        """
        if record is None:
            return
        if unless_up:
            if record.connection.state is ConnectionState.UP:
                return
            if not record.path.is_direct:
                return  # The previous owner may be another machine behind NAT with the same address.
        if record.is_announcing:
            has_proved_address = record.is_ready and record.path.is_direct
            if not (has_proved_address and is_proven):
                return  # The two nodes may only seem to have the same address.
        if self.is_leaving(record, now):
            self._exit(record, record.leaving.reason)
        else:
            self._exit(record, "replaced")

    def expel(self, public_key: bytes, reason: ExitReason) -> None:
        """Remove all nodes with a key that is no longer accepted."""
        for record in [record for record in self._records.values() if record.public_key == public_key]:
            self._exit(record, reason)


def _needs_verifying(record: PeerRecord, via: str, *, is_forgeable: bool) -> bool:
    """Whether a peer's goodbye may be forged, or may have overtaken its last messages on its own connection."""
    if via == "tipc":
        # TIPC reports crashes too, so wait for the goodbye that marks an orderly exit.
        return record.speaks_covey
    if not record.is_connected:
        return is_forgeable
    if record.is_broken:
        # The peer's last messages may still be unread on its connection to this node.
        return record.speaks_covey
    may_have_overtaken = via == "beacon" and record.speaks_covey
    return is_forgeable or may_have_overtaken
