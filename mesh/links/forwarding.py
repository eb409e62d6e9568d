"""Keeps in touch with peers that cannot be reached directly, by datagrams that a hub forwards.

::

    its port is unreachable ──► query through a hub ── an answer ──► Entered; connections are made on demand
                                                    └─ no hub knows it, or no answer ──► a connection

The hub monitors the members that it forwards for, and reports their failures to all of them. An idle node behind NAT
therefore talks only to its hubs, however large the mesh is.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from uuid import UUID

from covey.bounded import BoundedTable
from covey.discovery.announce.precautions import TokenBucket
from covey.discovery.announce.wire import Suspicion
from covey.discovery.relay.datagrams import DatagramClient, DatagramListener
from covey.discovery.sighting import Place
from covey.timers import EarliestTimer
from covey.unexpected import contained

from ..events import AnyEvent, Entered, Evasive, Exited
from ..peers.record import PeerRecord
from .driver import PeerDriver
from .hub_monitor import HubMonitor
from .unreachable import UnreachablePorts

_QUERY_INTERVAL, _MAX_QUERIES = 4.0, 5
"""Seconds between the forwarded queries to a node, and their number before it gets a connection instead. They travel
over TCP, so they are far more often late than lost."""
_RETRY_LIMIT, _DIRECT_RETRY_LIMIT = (2.0, 16.0), (0.2, 4.0)
"""Rate per second and burst of the retries for lost nodes whose port was unreachable: through a hub, and directly.
A node that has just been reported is queried through a hub regardless."""
_RECONNECT_TIME = 5.0
"""Seconds that an evasive peer, or this node, gets to reconnect to a hub."""
_RESTART_TIME = 15.0
"""Seconds that the last hub gets to restart after its process has ended, before the peers behind it are removed."""
_STALL_TIME, _STALL_CHECK_INTERVAL = 10.0, 1.0
"""Seconds for which a hub may be stalled before its peers move to another one, and between later checks."""
_FIRST_UDP_RETRY, _UDP_RETRY_INTERVAL = 1.0, 5.0
"""Seconds before the first UDP query to a hub that is heard only over TCP, and between later ones."""
_GOODBYE_TIMEOUT = 0.2
"""Seconds for the hubs to confirm the goodbyes, which would be lost if the connection were reset first."""
_MAX_NODES = 20_000


@dataclass(eq=False, slots=True)
class _Meeting:
    """A query through a hub whose answer is awaited. `fallback` connects to the node if none comes."""

    key: bytes | None
    fallback: Callable[[], None] | None
    queries: int = 0


class Forwarding(DatagramListener):
    """Decides which peers are reached through hubs.

    Attributes:
        datagrams: sends and receives through the hubs.
        monitor: watches the members of the hubs that this node runs.
    """

    def __init__(self, own: UUID, driver: PeerDriver) -> None:
        self.datagrams = DatagramClient(self)
        self.monitor = self.datagrams.monitor = HubMonitor(own, driver, self.datagrams)
        self._own = own
        self._driver = driver
        self._table = driver.table
        self._detector = driver.table.detector
        self._announcer = driver.announcer
        self._loop = asyncio.get_running_loop()
        self._has_left = self._is_monitored = False
        self._grace_until = -inf
        """Until when no peer is removed for lack of a hub."""
        self._meetings: BoundedTable[UUID, _Meeting] = BoundedTable(_MAX_NODES)
        self._lost_hubs: BoundedTable[UUID, None] = BoundedTable(_MAX_NODES)
        self._confirmations: dict[UUID, asyncio.Future[None]] = {}
        self._unreachable = UnreachablePorts(driver, self._still_unreachable, self._has_hub)
        self._udp_timer = EarliestTimer(self._retry_udp_to_hubs)
        self._retry_limit = TokenBucket(*_RETRY_LIMIT)
        self._direct_retry_limit = TokenBucket(*_DIRECT_RETRY_LIMIT)
        self._announcer.forward = self.datagrams.send
        self._detector.is_hub = self.datagrams.is_hub

    def close(self) -> None:
        """Stop forwarding."""
        self._has_left = True
        self.monitor.close()
        self._meetings.clear()
        self._unreachable.close()
        self._udp_timer.cancel()

    async def say_goodbye(self) -> None:
        """Say goodbye to the peers that are reached through hubs, and answer them no more."""
        self._has_left = True
        self.monitor.close()
        if not self._announcer.forward_goodbyes(self._loop.time()):
            return
        self._announcer.forward = lambda *_: None  # In an open mesh, a later ping would refute the goodbye.
        for send, hub in self.datagrams.hubs.items():
            self._confirmations[hub] = self._loop.create_future()
            self.datagrams.opt_in(send)
        if self._confirmations:
            await asyncio.wait(self._confirmations.values(), timeout=_GOODBYE_TIMEOUT)

    def confirmed(self, hub: UUID) -> None:
        """Handle a hub that has forwarded the goodbyes."""
        if (confirmation := self._confirmations.pop(hub, None)) is not None:
            confirmation.set_result(None)

    def needs_relay(self, record: PeerRecord) -> bool:
        """Whether a connection to a peer needs another node as its relay, even if that one has failed.

        A peer whose datagrams have arrived directly can usually connect to this node instead.
        """
        is_forwarded = record.needs_call and record.relay not in (None, self._own)
        return is_forwarded and self._announcer.direct_place(record.uuid) is None

    def relay_name(self, uuid: UUID) -> str:
        """Return the name of the hub that would relay a connection to an unconnected peer; empty for none."""
        record = self._table.records.get(uuid)
        if record is None or record.is_connected or record.relay is None or not self.needs_relay(record):
            return ""
        hub = self._table.records.get(record.relay)
        return "" if hub is None else hub.name

    # -- meeting

    def meet(self, uuid: UUID, key: bytes | None = None, fallback: Callable[[], None] | None = None) -> bool:
        """Query a node whose port is unreachable through a hub; return False if it needs a connection.

        A hub and its client need one, because nobody else monitors either of them for the other.
        """
        datagrams = self.datagrams
        if not datagrams.hubs or datagrams.is_hub(uuid) or datagrams.is_client(uuid):
            return False
        if (meeting := self._meetings.get(uuid)) is not None:
            meeting.fallback = fallback or meeting.fallback
        else:
            self._meetings[uuid] = meeting = _Meeting(key, fallback)
            self._query(uuid, meeting)
        return True

    def _query(self, uuid: UUID, meeting: _Meeting) -> None:
        if self._meetings.get(uuid) is not meeting:
            return
        if meeting.queries == _MAX_QUERIES or not self.datagrams.hubs:
            self._fall_back(uuid)
            return
        now = self._loop.time()
        meeting.queries += 1
        self._announcer.query(uuid, Place.through(min(self.datagrams.hubs.values())), now, meeting.key)
        self._loop.call_later(_QUERY_INTERVAL + self._announcer.rtt.delay(now), self._query, uuid, meeting)

    def meet_again(self, uuid: UUID, key: bytes | None, *, is_reported: bool) -> bool:
        """Query a lost node through a hub if its port was unreachable; return False to try the direct path, too.

        A partition loses many nodes at once. Direct attempts would fail again, and use up CPU time meanwhile.
        """
        if uuid not in self._unreachable or self.datagrams.is_hub(uuid):
            return False
        now = self._loop.time()
        if uuid not in self._meetings and (is_reported or self._retry_limit.take(now)):
            self.meet(uuid, key)
        return not self._direct_retry_limit.take(now)

    def was_unreachable(self, uuid: UUID) -> bool:
        """Whether a node's port was unreachable when it was last a peer."""
        return uuid in self._unreachable

    def take_over(self, record: PeerRecord, fallback: Callable[[], None] | None = None) -> bool:
        """Handle a node that has answered, but whose port is unreachable; return False if it needs a connection."""
        uuid = record.uuid
        if record.relay is not None:
            self._enter(record)
        elif not record.is_off_link:
            return False
        elif self.datagrams.is_client(uuid):
            self._detector.monitor(record, self._loop.time())  # The pings also keep its NAT mapping alive.
            self._enter(record)
        elif uuid in self._unreachable:
            # After a partition, peers answer by UDP before they have reconnected to a hub.
            self._enter(record)
            self.meet(uuid)
        else:
            return self.meet(uuid, None, fallback)
        return True

    def _enter(self, record: PeerRecord) -> None:
        self._unreachable.add(record)
        if not record.is_ready and not record.is_connected:
            self._table.enter(record, self._loop.time())
        self._driver.process_actions()

    def _fall_back(self, uuid: UUID) -> None:
        if (meeting := self._meetings.pop(uuid, None)) is not None and meeting.fallback is not None:
            with contained("a node that no hub forwards to"):
                meeting.fallback()

    def rerouted(self, record: PeerRecord, hub: UUID | None) -> None:
        """Handle a peer whose datagrams now travel through this hub, or directly again."""
        self._detector.rerouted(record, hub, self._loop.time())
        if hub is not None:
            self._is_monitored = True
            if self._meetings.pop(record.uuid, None) is not None:
                self._enter(record)
            if self.datagrams.is_hub(record.uuid):
                self._udp_timer.set(self._loop.time() + _FIRST_UDP_RETRY)
            return
        self._release_if_direct()
        self._unreachable.returned_to_udp(record)

    def _retry_udp_to_hubs(self) -> None:
        """Try UDP to the hubs that are heard only over TCP. With UDP, they detect this node's failure sooner."""
        for hub in set(self.datagrams.hubs.values()):
            if (record := self._table.records.get(hub)) is not None and record.relay is not None:
                self._unreachable.query_directly(record)
                self._udp_timer.set(self._loop.time() + _UDP_RETRY_INTERVAL)

    def _has_hub(self) -> bool:
        return any(map(self.is_responsive, self.datagrams.hubs.values()))

    def _release_if_direct(self) -> None:
        if self._is_monitored and not self._has_relayed_peers():
            self._is_monitored = False
            self.datagrams.release()

    def _has_relayed_peers(self) -> bool:
        return any(record.relay for record in self._table.records.values())

    def _still_unreachable(self, record: PeerRecord) -> None:
        if record.relay is None and not record.is_connected:
            self.take_over(record)

    # -- hubs that come and go

    def handle_event(self, event: AnyEvent) -> None:
        """Handle a peer that has entered or exited."""
        if isinstance(event, Entered):
            self._lost_hubs.pop(uuid := event.peer.uuid, None)
            self._meetings.pop(uuid, None)
            self.monitor.entered(uuid)
        elif isinstance(event, Exited) and event.reason != "restarted":
            self._hub_exited(event.peer.uuid, may_restart=event.reason != "expired")
            self._release_if_direct()
        elif isinstance(event, Evasive) and self.datagrams.is_hub(event.peer.uuid):
            self._loop.call_later(_STALL_TIME, self._leave_stalled_hub, event.peer.uuid)

    def _leave_stalled_hub(self, hub: UUID) -> None:
        record, now = self._table.records.get(hub), self._loop.time()
        if record is None or self._has_left:
            return
        if not record.is_evasive or now < record.heard_at + _STALL_TIME:
            return
        if self.datagrams.is_hub(hub) and not self._has_hub():
            # The last hub may just be overloaded, so keep it until its connection times out.
            self._loop.call_later(_STALL_CHECK_INTERVAL, self._leave_stalled_hub, hub)
        else:
            self._leave_hub(hub)
            self._driver.process_actions()

    def _hub_exited(self, hub: UUID, *, may_restart: bool) -> None:
        if self.datagrams.is_hub(hub):
            self._lost_hubs[hub] = None  # The gossip connection may take seconds longer to time out.
        if may_restart and not self._has_hub() and any(record.relay == hub for record in self._table.ready()):
            self._grace_until = self._loop.time() + _RESTART_TIME
        self._leave_hub(hub)

    def _leave_hub(self, hub: UUID) -> None:
        """Ping the peers that a hub forwarded for, which makes the next hub monitor them.

        Without another hub, those with a UDP address are reached directly again, and the others will expire.
        """
        orphans = [record for record in self._table.ready() if record.relay == hub]
        if not self._has_hub():
            for record in orphans:
                self._announcer.stop_forwarding(record.uuid)
        # A peer behind NAT has to ping first, to open its mapping.
        pingable = [record for record in orphans if record.relay is not None or not record.needs_call]
        self._detector.ping(pingable, self._loop.time())

    def reconnected(self, hub: UUID) -> None:
        """Ping the peers that had no connected hub, because reports about them may have been missed.

        Those that have fallen back to UDP return to a hub, and the queries that may have been lost are repeated.
        """
        self._udp_timer.set(self._loop.time() + _FIRST_UDP_RETRY)
        others = set(self.datagrams.hubs.values()) - {hub}
        if not others:
            # Its other clients may take longer to reconnect.
            self._grace_until = max(self._grace_until, self._loop.time() + _RECONNECT_TIME)
            for uuid, meeting in list(self._meetings.items()):
                self._meetings[uuid] = repeated = _Meeting(meeting.key, meeting.fallback)
                self._query(uuid, repeated)
        peers = [record for record in self._table.ready() if record.relay not in others]
        for record in peers:
            if record.needs_call and record.relay is None and not record.is_connected:
                self.meet(record.uuid)
        self._detector.ping((record for record in peers if record.relay is not None), self._loop.time())
        self._driver.process_actions()

    # -- datagrams

    @property
    def accepts_datagrams(self) -> bool:
        """Whether this node announces itself."""
        return self._announcer.is_served

    @property
    def mesh_name(self) -> bytes:
        """The mesh name in this node's announcements."""
        advertisement = self._announcer.advertisement
        return b"" if advertisement is None else advertisement.mesh.encode()

    def is_responsive(self, member: UUID) -> bool:
        """Whether a member is neither evasive nor a hub that has exited."""
        record = self._table.records.get(member)
        return member not in self._lost_hubs if record is None else not record.is_evasive

    def received(self, hub: UUID, datagram: bytes) -> None:
        """Pass a forwarded datagram to the announcer."""
        if not self._has_left:
            self._announcer.receive(datagram, Place.through(hub), self._loop.time())
            self._announcer.transmit()

    def undeliverable(self, member: UUID) -> None:
        """Handle a datagram that no hub forwards. This runs later, because the announcer may be sending it."""
        self._loop.call_soon(self._give_up, member)

    def _give_up(self, uuid: UUID) -> None:
        record, now = self._table.records.get(uuid), self._loop.time()
        if record is None or not record.is_ready:
            self._fall_back(uuid)
        if record is None or not record.is_left_to_hub or not record.is_suspect or self._has_left:
            return
        record.has_hung_up = True
        if (
            not record.is_evasive
            or record.reporters
            or now < max(record.suspected_at + _RECONNECT_TIME, self._grace_until)
        ):
            return
        if not self._announcer.stop_forwarding(uuid):
            self._detector.reported(uuid, "hub", Suspicion.UNREACHABLE, now)
        self._driver.process_actions()
