"""A hub's share of failure detection: it monitors the members that it forwards for, and reports to them."""

from collections.abc import Sequence
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import Suspicion
from covey.discovery.relay.datagrams import DatagramClient, SwitchListener
from covey.discovery.sighting import Place, announces
from covey.util.bounded import NodeTable

from .host import MembershipHost
from .table import PeerTable

_MAX_MEMBERS = 20_000
"""Maximum number of entries in `_served`; as many as a hub forwards for (`discovery/relay/switchboard.py`)."""
_HANG_UP_TIME = 5.0
"""Seconds after a member's exit within which its connection to the hub times out. Such a hang-up needs no report,
because the exit has been reported already."""


class HubMonitor(SwitchListener):
    """Connects the hubs that a node runs to its failure detector."""

    def __init__(
        self, table: PeerTable, announcer: Announcer, datagrams: DatagramClient, host: MembershipHost
    ) -> None:
        self._table = table
        self._detector = table.detector
        self._announcer = announcer
        self._datagrams = datagrams
        self._host = host
        self._clock = host.clock
        self._is_closed = False
        self._served: NodeTable[UUID, None] = NodeTable(
            _MAX_MEMBERS, lambda uuid, _: uuid in self._table.paths
        )
        """The members that this hub has forwarded for before they became its peers."""

    def close(self) -> None:
        """Ignore the connections that end from now on, because this node is closing them."""
        self._is_closed = True

    def entered(self, member: UUID) -> None:
        """Handle a new peer."""
        if member in self._served:
            self.forwarded_for(member)

    def forwarded_for(self, member: UUID) -> None:
        """Monitor a member, because those that reach it through this hub rely on its reports."""
        record = self._table.records.get(member)
        now = self._clock()
        if record is None or not record.is_ready:
            self._served[member] = None
            return
        if record not in self._detector.ring.hub_clients:
            self._served.pop(member, None)
            self._detector.monitor(record, now)
            self._host.set_timer()
        # Query a member whose UDP is blocked through the hub. Until it answers, no reports are sent to it or about it.
        is_unheard = announces(member) and not record.is_announcing
        if not is_unheard:
            return
        is_due = self._announcer.retries.query_client.take(member, now)
        if is_due:
            self._announcer.query(member, Place.through(self._table.own), now, record.public_key)

    def released(self, member: UUID) -> None:
        """Stop monitoring a member, unless this node itself cannot reach it directly."""
        self._served.pop(member, None)
        record = self._table.records.get(member)
        if record is not None and record.path.is_direct:
            self._detector.stop_monitoring(record, self._clock())

    def hung_up(self, member: UUID) -> None:
        """Check a member whose connection to this hub has ended."""
        if self._is_closed:
            return
        if (record := self._table.peers.get(member)) is not None:
            self._detector.hung_up(record, self._clock())
        elif self._is_absent(member):
            self._detector.hung_up_absent(member, self._clock())
        self._host.flush()

    def _is_absent(self, member: UUID) -> bool:
        """Whether this hub has forwarded for a member that is no peer, and has not just exited."""
        if member in self._table or member not in self._served:
            return False
        path = self._table.paths.get(member)
        if path is None:
            return False
        return self._clock() > path.lost_at + _HANG_UP_TIME

    def report_to_clients(self, uuid: UUID, suspicion: Suspicion, recipients: Sequence[UUID]) -> list[UUID]:
        """Send a report over TCP to the recipients that this hub forwards for; return the other recipients."""
        if self._is_absent(uuid) and self._datagrams.is_client(uuid):
            return []  # The member has reconnected since the report was planned.
        monitored = {record.uuid for record in self._detector.ring.hub_clients}
        if monitored.isdisjoint(recipients):
            return list(recipients)
        report = self._announcer.sealed_report(uuid, suspicion, self._clock())
        others = []
        for member in recipients:
            is_sent = False
            if member in monitored:
                is_sent = self._datagrams.send_to_client(member, report)
            if not is_sent:
                others.append(member)
        return others
