"""A hub's share of failure detection: it monitors the members that it forwards for, and reports to them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from uuid import UUID

from covey.bounded import BoundedTable
from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import Suspicion
from covey.discovery.relay.datagrams import DatagramClient, SwitchListener
from covey.discovery.sighting import Place, announces

from .host import MembershipHost
from .record import PeerRecord
from .table import PeerTable

_MAX_MEMBERS = 20_000
_QUERY_INTERVAL = 5.0


class HubMonitor(SwitchListener):
    """Connects the hubs that a node runs to its failure detector."""

    def __init__(
        self,
        own: UUID,
        table: PeerTable,
        announcer: Announcer,
        datagrams: DatagramClient,
        host: MembershipHost,
        clock: Callable[[], float],
    ) -> None:
        self._own = own
        self._table = table
        self._detector = table.detector
        self._announcer = announcer
        self._datagrams = datagrams
        self._host = host
        self._clock = clock
        self._is_closed = False
        self._served: BoundedTable[UUID, None] = BoundedTable(_MAX_MEMBERS)
        """The members that this hub has forwarded for before they became its peers."""
        self._queried_at: BoundedTable[UUID, float] = BoundedTable(_MAX_MEMBERS)

    def close(self) -> None:
        """Ignore the connections that end from now on, because this node is closing them."""
        self._is_closed = True

    def entered(self, member: UUID) -> None:
        """Handle a new peer."""
        if member in self._served:
            self.forwarded_for(member)

    def forwarded_for(self, member: UUID) -> None:
        """Monitor a member, because those that reach it through this hub rely on its reports."""
        record, now = self._table.records.get(member), self._clock()
        if record is None or not record.is_ready:
            self._served[member] = None
            return
        if record not in self._detector.ring.hub_clients:
            self._served.pop(member, None)
            self._detector.monitor(record, now)
            self._host.set_timer()
        if record.interval is None and announces(member):
            self._query_over_tcp(record, now)

    def _query_over_tcp(self, record: PeerRecord, now: float) -> None:
        """Query a member whose UDP is blocked. Until it answers, no reports are sent to it or about it."""
        if now >= self._queried_at.get(record.uuid, -inf) + _QUERY_INTERVAL:
            self._queried_at[record.uuid] = now
            self._announcer.query(record.uuid, Place.through(self._own), now, record.public_key)

    def released(self, member: UUID) -> None:
        """Stop monitoring a member, unless this node itself cannot reach it directly."""
        self._served.pop(member, None)
        record = self._table.records.get(member)
        if record is not None and record.path.hub is None and not record.path.is_indirect:
            self._detector.stop_monitoring(record, self._clock())

    def hung_up(self, member: UUID) -> None:
        """Check a member whose connection to this hub has ended."""
        if (record := self._table.records.get(member)) is not None and not self._is_closed:
            self._detector.hung_up(record, self._clock())
            self._host.flush()

    def report_to_clients(self, uuid: UUID, suspicion: Suspicion, recipients: Sequence[UUID]) -> list[UUID]:
        """Send a report over TCP to the recipients that this hub forwards for; return the other recipients."""
        monitored = {record.uuid for record in self._detector.ring.hub_clients}
        if monitored.isdisjoint(recipients):
            return list(recipients)
        report = self._announcer.sealed_report(uuid, suspicion, self._clock())
        send = self._datagrams.send_to_client
        return [member for member in recipients if member not in monitored or not send(member, report)]
