"""Keeps in touch with peers that cannot be reached directly, by datagrams that a hub forwards.

The hub monitors the members that it forwards for, and reports their failures to all of them. An idle node behind NAT
therefore talks only to its hubs, however large the mesh is.

A suspect peer is queried through every hub. That finds a path if the direct one has broken, and verifies one hub's
report through the others.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple, Protocol
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import Suspicion
from covey.discovery.relay.datagrams import DatagramClient, DatagramListener
from covey.discovery.sighting import Place
from covey.util.bounded import BoundedTable
from covey.util.logs import get_logger

from ..peer import ExitReason
from .host import MembershipHost
from .hub_monitor import HubMonitor
from .path import TOPICS
from .record import PeerRecord, PeerState
from .table import PeerTable

_log = get_logger(__name__)
_RECONNECT_TIME = 5.0
"""Seconds that an evasive peer, or this node, gets to reconnect to a hub. With less, a router that drops connections
would make live peers exit. A dead peer that no hub reports stays this much longer."""
_RESTART_TIME = 17.5
"""Seconds for which the peers behind a hub are kept after the hub's process has ended.
`docs/internals/wire/failure-detection.md` allows 15 s for the restart, and the rest is for reconnecting."""
_JUST_HEARD = 2.5
"""If a hub was heard within this many seconds before its connection ended, its process has ended and may restart; a
network failure takes longer to end a connection. A peer that is still heard this long after the hub's end does not
depend on that hub."""
_STALL_TIME = 10.0
"""Seconds for which a hub may be stalled before its peers move to another one. An overloaded hub usually recovers, and
a move costs queries for every pair. Meanwhile, their datagrams wait."""
_STALL_CHECK = 1.0
"""Seconds between checks of a stalled hub. `_STALL_TIME` and `_RELAY_GRACE` may be exceeded by this much."""
_RELAY_GRACE = 2.0
"""Seconds for which a hub must stay evasive before the topics that it relays move to another one. A cable that is
unplugged for two seconds should cause no reconnection, but a longer time would delay more messages."""
_MAX_HUBS = 1024
"""Maximum number of entries in `_exited_hubs`, which bounds the memory."""


class _Restart(NamedTuple):
    """When a hub's process has ended, and until when its peers are kept."""

    ended_at: float
    until: float


class Meetings(Protocol):
    """The part of `Finder` that meets nodes through hubs."""

    def not_met(self, uuid: UUID) -> None:
        """Handle a node that no hub could forward a query to."""

    def note_blocked(self, record: PeerRecord, now: float) -> None:
        """Record that a node's port is unreachable."""

    def meet_again(self, now: float) -> None:
        """Repeat all unanswered queries."""

    def hub_connected(self, hub: UUID, others: set[UUID], now: float) -> None:
        """Handle a hub that has started to forward."""


class Forwarding(DatagramListener):
    """Follows a node's hubs as they come and go.

    Attributes:
        datagrams: sends and receives through the hubs.
        monitor: watches the members of the hubs that this node runs.
        wake_at: when to call `handle_timeout`.
    """

    def __init__(
        self, table: PeerTable, announcer: Announcer, finder: Meetings, host: MembershipHost
    ) -> None:
        self.datagrams = DatagramClient(self)
        self.monitor: HubMonitor = HubMonitor(table, announcer, self.datagrams, host)
        self.wake_at = inf
        self._table = table
        self._detector = table.detector
        self._announcer = announcer
        self._finder = finder
        self._host = host
        self._clock = host.clock
        self._unconfirmed: set[UUID] = set()
        self._on_confirmed: Callable[[], None] = lambda: None
        self._has_left = False
        self._is_monitored = False
        self._reconnected_at = -inf
        self._exited_hubs: BoundedTable[UUID, None] = BoundedTable(_MAX_HUBS)
        """The hubs that have exited as peers. Their gossip connections may take seconds longer to time out, and must
        not count as working meanwhile."""
        self._restarting: dict[UUID, _Restart] = {}
        self._stalled: set[UUID] = set()
        self._silent_relays: dict[UUID, float] = {}
        """The evasive hubs that relay topics, each with the time at which those topics move to another hub."""
        self._undeliverable: dict[UUID, None] = {}

    def close(self) -> bool:
        """Send goodbyes through the hubs, and stop answering; return whether any peer is reached through a hub."""
        if self._has_left:
            return False
        self._has_left = True
        has_peers = self._announcer.forward_goodbyes(self._forward_goodbye, self._clock())
        self.monitor.close()
        return has_peers and bool(self.datagrams.hubs)

    def await_confirmations(self, then: Callable[[], None]) -> None:
        """Call `then` once all responsive hubs have handled what was sent so far."""
        self._unconfirmed = set(filter(self.is_responsive, self.datagrams.hubs.values()))
        self._on_confirmed = then
        for send in self.datagrams.hubs:
            self.datagrams.opt_in(send)

    @property
    def has_hub(self) -> bool:
        """Whether a responsive hub forwards datagrams for this node."""
        return any(map(self.is_responsive, self.datagrams.hubs.values()))

    def is_hub(self, member: UUID) -> bool:
        """Whether a member forwards datagrams for this node."""
        return self.datagrams.is_hub(member)

    def can_forward_to(self, uuid: UUID) -> bool:
        """Whether a node can be met through a hub."""
        if self.is_hub(uuid) or self.datagrams.is_client(uuid):
            # A hub and its own client must monitor each other directly, because no other node does.
            return False
        return bool(self.datagrams.hubs)

    def needs_relay(self, record: PeerRecord) -> bool:
        """Whether a connection to a peer needs another node as its relay, even if that relay has failed.

        A peer whose datagrams have arrived directly can usually connect to this node instead.
        """
        is_forwarded = record.path.is_indirect and record.path.hub not in (None, self._table.own)
        return is_forwarded and self._announcer.direct_place(record.uuid) is None

    # -- sending

    def query(self, uuid: UUID, key: bytes | None, now: float) -> None:
        """Query a node through the hubs."""
        self._announcer.query(uuid, Place.through(self._first_hub()), now, key)

    def _first_hub(self) -> UUID:
        """Return the hub that all members try first: the lowest UUID, preferring peers, since others may be stalled."""
        hubs = self.datagrams.hubs.values()
        peers = [hub for hub in hubs if hub in self._table]
        if peers:
            return min(peers)
        return min(hubs, default=self._table.own)

    def try_detour(self, record: PeerRecord) -> None:
        """Query a suspect peer through every hub, because only its direct path may have failed."""
        uuid = record.uuid
        if record.path.hub is not None:
            return  # The peer's datagrams go through a hub already.
        if not self._announcer.is_present(uuid):
            return
        has_hubs = bool(self.datagrams.hubs)
        if record.path.is_indirect and not has_hubs:
            return  # The peer's connections are indirect already, and no hub could forward its datagrams.
        can_forward = has_hubs or self.datagrams.is_client(uuid)
        if not can_forward and not self._host.has_relays(besides=self._table.own):
            return  # No hub offers another path to the peer.
        now = self._clock()
        is_due = self._announcer.retries.detour.take(uuid, now)
        if not is_due:
            return

        _log.debug("%s: silent on its direct path, so it is queried through hubs", uuid)
        record.path.tried_hubs()
        if can_forward:
            self.query(uuid, None, now)
        else:  # The only hubs belong to another mesh, and relay connections but no datagrams.
            self._host.ask_hubs(uuid, partial(self._connect_by_relay, record), asks_peers=False)

    def _connect_by_relay(self, record: PeerRecord) -> None:
        """Move the connections of a suspect peer to a hub that has found it."""
        if not record.is_suspect:
            return  # The peer has been heard meanwhile, or has exited.
        if record.path.is_indirect:
            return  # The peer's connections have been moved already.
        now = self._clock()
        self._finder.note_blocked(record, now)
        self._detector.handle_indirect_ack(record.uuid, now)
        self._host.reroute(record)
        self._host.reach(record.uuid)

    def forward(self, uuid: UUID, datagram: bytes, hub: UUID) -> None:
        """Send a datagram to a node through hubs, preferably through `hub`."""
        # Send nothing after the goodbye, because in an open mesh a later ping would refute it.
        if not self._has_left:
            self._forward(uuid, datagram, hub)

    def _forward(self, uuid: UUID, datagram: bytes, hub: UUID, *, is_goodbye: bool = False) -> None:
        record = self._table.records.get(uuid)
        if record is not None and _needs_every_hub(record):
            self.datagrams.send_copies(uuid, datagram, but=record.path.hub)
            if record.path.hub is None:
                return  # `send_copies` has sent the datagram through every hub.
        self.datagrams.send(uuid, datagram, hub, is_goodbye=is_goodbye)

    def _forward_goodbye(self, uuid: UUID, datagram: bytes, hub: UUID) -> None:
        # Only nodes that have answered get the datagram marked as a goodbye. One that was merely queried may be
        # stopped, and goodbyes from all its senders would fill its buffer.
        self._forward(uuid, datagram, hub, is_goodbye=self._announcer.is_present(uuid))

    def rerouted(self, hub: UUID | None) -> None:
        """Tell the hubs to stop monitoring this node once none of its peers needs one."""
        if hub is not None:
            self._is_monitored = True
            return
        if not self._is_monitored:
            return
        needs_hub = any(record.path.hub for record in self._table.records.values())
        if not needs_hub:
            self._is_monitored = False
            self.datagrams.release()

    # -- hubs that come and go

    def handle_change(self, uuid: UUID, state: PeerState, reason: ExitReason | None) -> None:
        """Handle a peer that has entered, fallen silent or exited."""
        now = self._clock()
        if state is PeerState.ALIVE:
            self._exited_hubs.pop(uuid, None)
            self.monitor.entered(uuid)
        elif state is PeerState.EVASIVE:
            self._handle_silence(uuid, now)
        elif reason not in (None, "restarted"):
            # Two cases are no real exits: without a reason, the node had never entered, and a restarted node is back at
            # once.
            self._handle_exit(uuid, reason, now)

    def _handle_silence(self, uuid: UUID, now: float) -> None:
        if self.is_hub(uuid):
            self._stalled.add(uuid)
            if self.has_hub and uuid == self._first_hub():
                # The open queries went to this silent hub, so repeat them through another.
                self._finder.meet_again(now)
        if self._topics_through(uuid):
            self._silent_relays.setdefault(uuid, now + _RELAY_GRACE)
        self.wake_at = min(self.wake_at, now + _STALL_CHECK)

    def _handle_exit(self, uuid: UUID, reason: ExitReason | None, now: float) -> None:
        if self.is_hub(uuid):
            self._exited_hubs[uuid] = None
        has_process_ended = reason != "expired"
        if has_process_ended and any(record.path.uses(uuid) for record in self._table.peers.values()):
            self._await_restart(uuid, now)
        self._leave_hub(uuid, now)
        self.rerouted(None)

    def disconnected(self, hub: UUID) -> None:
        """Handle the end of the last connection to a hub."""
        record = self._table.records.get(hub)
        now = self._clock()
        has_process_ended = record is not None and now < record.health.heard_at + _JUST_HEARD
        if has_process_ended:
            self._await_restart(hub, now)
        if self.has_hub and not self._has_left:
            self._finder.meet_again(now)

    def _await_restart(self, hub: UUID, now: float) -> None:
        self._restarting = {
            other: restart for other, restart in self._restarting.items() if now < restart.until
        }
        self._restarting.setdefault(hub, _Restart(now, now + _RESTART_TIME))

    def kept_until(self, record: PeerRecord) -> float:
        """Return until when a peer's silence proves nothing, because the hub that it needs may be restarting."""
        until = -inf
        for hub, restart in self._restarting.items():
            if self._may_need(record, hub, restart.ended_at):
                until = max(until, restart.until)
        return until

    def _may_need(self, record: PeerRecord, hub: UUID, ended_at: float) -> bool:
        """Whether a peer uses a hub that has ended, or may have used it before it fell back to UDP."""
        if record.path.uses(hub):
            return True
        if not record.is_udp_only:
            return False
        if record.uuid == hub or self.datagrams.is_client(record.uuid):
            return False  # A hub and its client need no other hub between them.
        if record.health.heard_at >= ended_at + _JUST_HEARD:
            return False  # The peer has been heard since that hub ended, so it does not depend on the hub.
        # Peers fall back to UDP only when the last hub ends. So this peer may have used the hub if no hub is left, or
        # if one has connected only afterwards.
        return ended_at < self._reconnected_at or not self.has_hub

    def _leave_hub(self, hub: UUID, now: float) -> None:
        """Ping the peers that a hub forwarded for, which makes the next hub monitor them.

        Without another hub, those with a UDP address are reached directly again, and the others will expire.
        """
        orphans = [record for record in self._table.peers.values() if record.path.hub == hub]
        if not self.has_hub:
            for record in orphans:
                self._announcer.stop_forwarding(record.uuid)
        # Skip the peers that only UDP through a NAT would reach. They must ping first, to open their NAT's mapping.
        reachable = [record for record in orphans if record.path.hub or not record.path.is_indirect]
        self._detector.ping(reachable, now)

    def reconnected(self, hub: UUID) -> None:
        """Ping the peers that had no connected hub until now, because reports about them may have been missed."""
        others = set(self.datagrams.hubs.values()) - {hub}
        now = self._clock()
        # The hub's other clients may take longer to reconnect, so `_give_up` waits for them from now on.
        self._reconnected_at = now
        self._restarting.pop(hub, None)
        # This hub may be the restarted process of one that has ended, so give the peers of ended hubs `_RECONNECT_TIME`
        # from now.
        self._restarting = {
            other: _Restart(restart.ended_at, max(restart.until, now + _RECONNECT_TIME))
            for other, restart in self._restarting.items()
            if now < restart.until
        }
        self._finder.hub_connected(hub, others, now)
        peers = [record for record in self._table.peers.values() if record.path.hub not in (None, *others)]
        self._detector.ping(peers, now)
        self._host.flush()

    # -- datagrams

    @property
    def accepts_datagrams(self) -> bool:
        """Whether this node announces itself, and so answers forwarded datagrams."""
        return self._announcer.is_served

    @property
    def mesh_name(self) -> bytes:
        """The mesh name in this node's announcements."""
        advertisement = self._announcer.advertisement
        return b"" if advertisement is None else advertisement.mesh.encode()

    def is_responsive(self, member: UUID) -> bool:
        """Whether a member is neither evasive nor a hub that has exited."""
        record = self._table.records.get(member)
        if record is None:
            return member not in self._exited_hubs
        return not record.is_evasive

    def confirmed(self, hub: UUID) -> None:
        """Handle a hub's confirmation."""
        self._unconfirmed.discard(hub)
        if not self._unconfirmed:
            self._on_confirmed()

    def received(self, hub: UUID, datagram: bytes) -> None:
        """Pass a forwarded datagram to the announcer."""
        if not self._has_left:
            self._announcer.receive(datagram, Place.through(hub), self._clock())
            self._host.flush()

    def undeliverable(self, member: UUID) -> None:
        """Note that no hub forwards to a member.

        `handle_timeout` acts on that, as the announcer may still be sending.
        """
        self._undeliverable[member] = None
        self.wake_at = self._clock()
        self._host.set_timer()

    # -- time

    def handle_timeout(self, now: float) -> None:
        """Handle the datagrams that no hub has forwarded, and leave hubs that have been stalled for too long."""
        self.wake_at = inf
        if self._stalled or self._silent_relays:
            self.wake_at = now + _STALL_CHECK
        for hub in [hub for hub, due in self._silent_relays.items() if now >= due]:
            self._leave_relay(hub)

        undeliverable = self._undeliverable
        self._undeliverable = {}
        if not self._has_left:
            for uuid in undeliverable:
                self._give_up(uuid, now)

        for hub in list(self._stalled):
            record = self._table.records.get(hub)
            if record is None or not record.is_evasive:
                self._stalled.remove(hub)
                continue
            if now < record.health.suspected_at + _STALL_TIME:
                continue
            is_last_hub = self.is_hub(hub) and not self.has_hub
            if is_last_hub:
                continue  # The only hub may just be overloaded, so it is kept until its connection times out.
            self._stalled.remove(hub)
            self._leave_hub(hub, now)

    def _topics_through(self, hub: UUID) -> list[PeerRecord]:
        """Return the peers whose topics a hub relays."""
        relayed = []
        for record in self._table.peers.values():
            relay = record.path.relays.get(TOPICS)
            if relay is not None and relay.uuid == hub:
                relayed.append(record)
        return relayed

    def _leave_relay(self, hub: UUID) -> None:
        """Move the topics that a silent hub relays, once there is another hub.

        The kernel of a stopped hub keeps its connections alive. PINGs reveal that on a mailbox connection, but a topics
        connection has none, because backpressure may pause it for any length of time.
        """
        if self._table.is_alive(hub):
            del self._silent_relays[hub]
            return
        peers = self._topics_through(hub)
        if peers and not self._host.has_relays(besides=hub):
            return
        del self._silent_relays[hub]
        for record in peers:
            self._host.reroute(record, only_topics=True)

    def _give_up(self, uuid: UUID, now: float) -> None:
        """Handle a node whose datagram no hub has forwarded."""
        record = self._table.records.get(uuid)
        if record is None or not record.is_ready:
            self._finder.not_met(uuid)
            return
        if not record.is_left_to_hub:
            return  # This node monitors the peer itself, and needs no conclusion from the hubs.
        if not record.is_suspect:
            return
        if record.silence.is_open and not record.path.is_indirect:
            self._host.reach(uuid)  # The peer's port is open, so connect directly, which needs no hub.
            return

        self._detector.not_at_hub(record)
        if not record.is_evasive:
            return  # The peer is suspect only because of a report, which is being verified.
        if record.silence.reporters:
            return  # The peer has been reported as unreachable already.
        since = max(record.health.suspected_at, self._reconnected_at)
        if now < max(since + _RECONNECT_TIME, self.kept_until(record)):
            return  # The peer may still reconnect to a hub.
        has_udp_address = self._announcer.stop_forwarding(uuid)
        if not has_udp_address:
            self._detector.reported(uuid, "hub", Suspicion.UNREACHABLE, now)


def _needs_every_hub(record: PeerRecord) -> bool:
    """Whether to send to a peer through all hubs: it is suspect, and not just stalled, which no path would cure."""
    return record.is_suspect and record.silence.report is not Suspicion.STALLED
