"""Decides how a connection to a node is dialed, and how a silent peer is probed.

A direct connection races a *dial-back*: a request, by datagram or through hubs, that the node connect to this one or to
the hub. The address of a peer behind NAT leads to a router or another machine, so its port cannot be probed. It gets a
dial-back instead, and its kernel's acknowledgement of the hub's message takes the place of an open port.
"""

from collections.abc import Container
from math import inf
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.sighting import announces
from covey.util import timeouts
from covey.util.timeouts import SLOW_RTT
from covey.util.values import Value

from ..headers import HEADER_HUB
from .host import MembershipHost
from .meeting import Meeting
from .path import MAILBOX, Relay, Route
from .path_timing import DISTANT_RTT, MAX_RTT
from .record import ConnectionState, PeerRecord, PeerState
from .table import PeerTable

_SHORT_LIVED = 5.0
"""Seconds within which a direct connection that ends may have led to another machine with that address. The handshake
with a wrong node fails within a few round trips. After a connection that has lasted, a hub's head start would only add
delay."""
_MAX_HUBS = 4
"""Maximum number of peers that are used as hubs for one dial-back. Each costs a connection, and one that knows the node
is enough."""


class ProbePlan(Value):
    """How to probe a peer."""

    at_port: bool = True
    """Whether to connect to the peer's port, instead of requesting a dial-back."""
    asks_hubs: bool = True
    """Whether a closed port counts only if no hub knows the peer."""
    asks_peers: bool = False
    """Whether some peers that run a hub are used, besides this node's own hubs."""
    is_distant: bool = False
    """Whether the peer is so far away that the hubs are asked while its port is being probed."""
    is_silent: bool = False
    """Whether datagrams show that the peer is silent. Only then does a probe's timeout count as a failure, because TCP
    backs off too far under loss."""


class Dialing:
    """Plans the dials and probes that the host makes, and takes their results."""

    def __init__(self, table: PeerTable, announcer: Announcer, host: MembershipHost) -> None:
        self._table = table
        self._detector = table.detector
        self._retries = table.retries
        self._announcer = announcer
        self._host = host

    def keeps_to_hub(self, uuid: UUID) -> bool:
        """Whether new connections with a peer prefer a hub, because the direct path has failed and may flap.

        `Finder` returns to that path once it has proved itself.
        """
        record = self._table.records.get(uuid)
        hubs = self._detector.hubs()
        has_hub = hubs is not None and hubs.has_hub
        return has_hub and record is not None and record.path.has_fallen_back

    def hub_head_start(self, uuid: UUID) -> float:
        """Return the seconds before a dial-back is requested by datagram, which would take the direct path."""
        return timeouts.HEAD_START.at(self._table.round_trip(uuid)) if self.keeps_to_hub(uuid) else 0.0

    def delays(self, uuid: UUID, last_direct_at: float) -> tuple[float, float]:
        """Return the seconds before the direct attempt, and before the dial-back unless that attempt fails sooner."""
        head_start = timeouts.HEAD_START.at(self._table.round_trip(uuid))
        if self.keeps_to_hub(uuid):
            return head_start, 0.0
        if self._host.clock() < last_direct_at + _SHORT_LIVED:
            # The last direct connection may have led to another machine, so a hub gets the head start.
            direct_delay = 0.0 if self._detector.hubs() is None else head_start
            return direct_delay, 0.0
        record = self._table.records.get(uuid)
        if record is None:
            return 0.0, head_start
        if record.path.is_indirect or record.path.failure is not None:
            return 0.0, 0.0  # The direct attempt will probably fail again.
        return 0.0, head_start

    def take_dial_back(self, uuid: UUID) -> bool:
        """Whether to request a dial-back now. Requests to a reported node that has never answered back off."""
        record = self._table.records.get(uuid)
        if record is None:
            return True
        has_answered = record.is_introduced or record.is_announcing
        if has_answered:
            return True
        return self._retries.dial_back.take(uuid, self._host.clock())

    def may_repeat_dial_back(self, uuid: UUID, *, has_direct_failed: bool) -> bool:
        """Whether to request another dial-back. A new node may reach a hub long before the direct attempt times out."""
        return uuid not in self._table and not has_direct_failed

    def owner_query(self, uuid: UUID, last_direct_at: float) -> tuple[str, UUID, float] | None:
        """Return the endpoint, expected owner and timeout for asking who owns a port; None if that is needless."""
        if not announces(uuid):
            return None  # A node that does not announce itself would not answer the query.
        record = self._table.records.get(uuid)
        if record is None or record.is_on_tipc:
            return None
        timeout = timeouts.OWNER_QUERY.at(self._table.round_trip(uuid))
        is_first_connection = last_direct_at == -inf
        if is_first_connection and self._is_at_its_port(record, timeout):
            return None
        return record.endpoint, uuid, timeout

    def _is_at_its_port(self, record: PeerRecord, timeout: float) -> bool:
        """Whether a node is known to own the port of its endpoint now."""
        path = record.path
        if record.is_evasive:
            return False  # The node may have ended, and left the port to another node.
        if record.is_announcing and path.is_direct:
            return True  # The node's datagrams come from that address.
        if path.connections is not Route.DIRECT:
            return False
        # A port check has found the node at its endpoint. The node is still running if it has sent HELLO or has just
        # dialed this one.
        return record.hello_size > 0 or self._host.clock() < path.dialed_us_at + timeout

    def hubs_among_peers(self) -> list[tuple[PeerRecord, int]]:
        """Return a few peers that run a hub which this node can connect to, each with the hub's port."""
        hubs = []
        for record in self._table.peers.values():
            port = _hub_port(record)
            if port is None:
                continue
            if record.is_on_tipc or "%" in record.endpoint:
                continue  # Other members could not use this address.
            if MAILBOX in record.path.relays:
                continue  # The peer's connections need a hub themselves.
            if record.path.is_indirect and record.path.hub is not None:
                continue  # The peer's port is unreachable, and its datagrams need a hub.
            hubs.append((record, port))
        return hubs[:_MAX_HUBS]

    def connected(self, uuid: UUID, target: int, relay: Relay | None, *, is_direct: bool) -> None:
        """Handle a new connection to a node, which is direct, dialed back, or relayed by a hub."""
        if (record := self._table.records.get(uuid)) is None:
            return
        record.path.connected(target, relay, is_direct=is_direct)
        now = self._host.clock()
        if not is_direct:
            # Count the dial-back as a sign of life, because only a running process makes one. Otherwise the peer could
            # be declared dead during the handshake.
            self._detector.handle_indirect_ack(uuid, now)
            self._retries.check_port.add(uuid, now)
            if target == MAILBOX:
                record.path.dialed_back(now)
                if self._host.is_hub_of(uuid):
                    self._detector.monitor(record, now)
        has_proved_presence = record.place is not None and record.speaks_covey
        if has_proved_presence and record.state is PeerState.SIGHTED:
            self._table.enter(record, now)  # The node lacked only a route, because its port check had failed.
        self._host.flush()

    def delayed(self, uuid: UUID) -> None:
        """Measure the round trip to a node whose dial takes long, so that the timeouts allow for a slow path."""
        record = self._table.records.get(uuid)
        if record is not None and not record.is_evasive:
            self._announcer.time_round_trip(uuid, self._host.clock())
            self._announcer.transmit()

    def failed(self, uuid: UUID, error: OSError) -> None:
        """Handle a dial for which no route has worked."""
        record = self._table.records.get(uuid)
        if record is None:
            self._host.stop_expecting(uuid)
            return
        record.path.set_failure(error)
        self._end_attempt(record)
        if isinstance(error, TimeoutError) and record.path.timing.recent > SLOW_RTT:
            return  # A timeout proves nothing if the path has turned out to be slow meanwhile.
        self._host.stop_expecting(uuid)

    def handshake_failed(self, endpoint: str) -> None:
        """Handle a node that has ended a handshake, as one with another secret does."""
        if (record := self._table.record_at(endpoint)) is not None:
            self._end_attempt(record)

    def _end_attempt(self, record: PeerRecord) -> None:
        """Drop the record of a lost node instead of letting its connection retry, because `retries.find` does that."""
        has_answered = record.speaks_covey or record.hello_size > 0
        if record.uuid in self._retries.find and not has_answered:
            self._table.drop(record)
            self._host.flush()

    def dial_back_failed(self, uuid: UUID) -> None:
        """Stop waiting for a node whose port and dial-back have failed, unless a slow path may explain that."""
        record = self._table.records.get(uuid)
        if record is not None:
            # Keep waiting for a node that may be running on a slow path. Without hubs, a failed dial-back does not show
            # that the node is dead.
            may_be_running = record.place is not None or not self._host.has_relays()
            if may_be_running and not record.path.timing.is_known_fast:
                return
        self._host.stop_expecting(uuid)

    def accepted(self, uuid: UUID, seconds: float, round_trip: float) -> None:
        """Handle a direct connection that has taken this long. `round_trip` is the kernel's measurement, or 0."""
        if (record := self._table.records.get(uuid)) is None:
            return
        record.path.timing.accepted_after(seconds)
        record.path.timing.timed_by_kernel(round_trip, self._host.clock())

    def unreached(self) -> list[PeerRecord]:
        """Return the nodes that were announced some time ago, and cannot be reached or do not connect back."""
        now = self._host.clock()
        usual = timeouts.RELAYED_WITHIN if self._host.has_relays() else timeouts.REACHED_WITHIN
        unreached = []
        for record in self._table.records.values():
            if record.state is not PeerState.SIGHTED:
                continue
            # Skip a node whose round trip is still being measured. The first port check's timeout suits only a LAN, so
            # its failure means little until then.
            is_being_timed = record.place is not None and not record.path.timing.is_timed
            if is_being_timed and now < record.met_at + MAX_RTT:
                continue
            if now <= record.met_at + usual.at(self._table.round_trip(record.uuid)):
                continue
            has_not_connected_back = record.connection.state is ConnectionState.UP
            if record.path.failure is not None or has_not_connected_back:
                unreached.append(record)
        return unreached

    def count_connecting(self, met_before: float, ignored: Container[UUID] = ()) -> int:
        """Return how many nodes that were met before a time are not peers yet, although no attempt has failed."""
        pending = (one for one in self._table.records.values() if one.path.meeting is Meeting.CONNECTING)
        return sum(
            one.path.failure is None and one.met_at < met_before for one in pending if one.uuid not in ignored
        )

    def plan_probe(self, record: PeerRecord) -> ProbePlan:
        """Return how to probe a peer now."""
        if not record.path.is_indirect:
            # Every node probes a killed process, which would flood the hubs with lookups. The peer's neighbours ask the
            # hubs before they report it, so a node that has a report does not ask again.
            is_first = record.is_watched or not record.silence.reporters
            is_distant = record.path.timing.distance > DISTANT_RTT
            asks_peers = not self._host.has_relays()
            return ProbePlan(asks_hubs=is_first, asks_peers=asks_peers, is_distant=is_distant)

        is_client = record in self._detector.ring.hub_clients
        # Ask peers that run a hub only about connected peers and this node's clients. Any other peer was met through
        # this node's own hubs, and a partition can make dozens of those suspect at once.
        asks_peers = record.is_connected or is_client
        return ProbePlan(at_port=False, asks_peers=asks_peers, is_silent=self._is_known_silent(record))

    def _is_known_silent(self, record: PeerRecord) -> bool:
        """Whether datagrams show that a suspect peer with an unreachable port is silent."""
        if record.silence.reporters:
            return True
        is_pinged_directly = record.health.is_on_ring and record.path.hub is None
        if not is_pinged_directly:
            return False  # The peer may not have been pinged by UDP at all.
        if record.is_off_link:
            # Silence counts only for a client of this node's hub, because behind NAT, only the mapping to a hub is sure
            # to be alive.
            return record in self._detector.ring.hub_clients
        return True

    def lookup_timeout(self, record: PeerRecord, foreign_rtts: list[float]) -> float:
        """Return how long to wait for the hubs' answer about a peer with a closed port.

        Hubs may be stopped or distant.
        """
        rtts = [hub.path.timing.rtt for hub in self._table.peers.values() if HEADER_HUB in hub.headers]
        return timeouts.HUB_LOOKUP.at(max([record.path.timing.rtt, *rtts, *foreign_rtts]))

    def is_lookup_conclusive(self, due: float) -> bool:
        """Whether a failed lookup shows that a peer is dead. One that fails after `due` may only mean stalled hubs."""
        if self._host.clock() < due:
            return True
        hubs = self._detector.hubs()
        return hubs is not None and hubs.has_hub

    def found_at_hub(self, record: PeerRecord) -> None:
        """Handle a peer whose port is closed although a hub knows it. A firewall may have begun to reject this node."""
        if (hubs := self._detector.hubs()) is not None:
            hubs.try_detour(record)


def _hub_port(record: PeerRecord) -> int | None:
    """Return the port of the hub that a peer runs; None if it names no valid one."""
    text = record.headers.get(HEADER_HUB, "")
    if not text.isdecimal() or len(text) > len("65535"):
        return None
    port = int(text)
    return port if port < 1 << 16 else None
