"""A fully simulated node: a real node's beacon, announcer, peer table and failure detector, without asyncio."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from uuid import UUID

from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.open_announcer import OpenAnnouncer
from covey.discovery.announce.referrals import Referrals
from covey.discovery.announce.wire import PREFIX, Advertisement, MemberStatus, OpenSealing, Suspicion
from covey.discovery.beacon.codec import OpenBeacons
from covey.discovery.beacon.core import BeaconCore
from covey.discovery.beacon.pace import BeaconSettings, phase_of
from covey.discovery.beacon.routes import Mode, plan_routes
from covey.discovery.medium import Announcement
from covey.discovery.sighting import Place, Sighting
from covey.mesh.events import AnyEvent, Entered, Event, Exited, Recovered
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Action, Evidence, Probe, SendIndirectProbe, SendPing, SendReport
from covey.mesh.peers.ping_schedule import OwnIntervals
from covey.mesh.peers.retry_schedule import RetrySchedule
from covey.mesh.peers.table import PeerTable
from covey.system.interface import Flag, Hardware, Interface

from .network import PORT, Host, Network, Packets

ADVERTISEMENT = Advertisement("", PORT, 0, "simulated", probe_interval=1.0)
TIMINGS = Timings()
_INTERFACE = Interface(
    "eth0", 2, Flag.UP | Flag.BROADCAST | Flag.MULTICAST, Hardware.ETHERNET, 4, "10.0.0.1", 8
)
_ROUTES = plan_routes([_INTERFACE], list(Mode))
"""The routes of a node with IPv4: broadcast and a multicast group."""
_RETRY_FOR = 300.0
"""Seconds after which the directory forgets a dead node."""


class FullNode(AnnouncementListener):
    """Connects the protocol cores as `covey.mesh.links` does. Implements `Process`.

    Args:
        on_event: called with each peer event.
        on_ring: False to imitate a release that predates the ring, which monitors all of its peers.
    """

    def __init__(
        self,
        network: Network,
        host: Host,
        settings: BeaconSettings,
        on_event: Callable[[Event], None],
        *,
        on_ring: bool = True,
    ) -> None:
        uuid = host.uuid
        self.announcer = OpenAnnouncer(uuid, OpenSealing(), self, 1, network.random.randbytes, is_open=True)
        self.announcer.update(ADVERTISEMENT if on_ring else Advertisement("", PORT, 0, ADVERTISEMENT.mesh))
        self.core = BeaconCore(Announcement(uuid, PORT, announcer=self.announcer), OpenBeacons(), settings)
        self.table = PeerTable(
            ADVERTISEMENT.mesh,
            TIMINGS,
            lambda: OwnIntervals(self.core.interval, settings.interval),
            rtt=self.announcer.rtt,
            own=uuid,
        )
        self._detector = self.table.detector
        self._referrals = Referrals(self.announcer, phase_of(uuid))
        self._retries = RetrySchedule()
        self._network = network
        self._clock = network.schedule
        self._host = host
        self._on_event = on_event
        self._on_ring = on_ring
        self._probing: dict[UUID, bool] = {}
        """The running probes, and whether each has a connection."""
        self._goodbyes: list[tuple[Place, bytes]] = []
        self._referrals_due = self._referrals.next_timeout(0.0)

    def start(self, now: float) -> None:
        """Start announcing."""
        self.core.start(() if self._network.is_routed else _ROUTES, now)

    def leave(self) -> None:
        """Queue goodbyes."""
        self._goodbyes = [
            (place, goodbye) for goodbye in self.core.goodbyes() for place in self.announcer.off_link_places()
        ]
        self.core.leave()

    def refer(self, other: Host) -> None:
        """Handle a seed's report of another node."""
        self._referrals.take(Sighting(other.uuid, "gossip", other.place.endpoint(PORT)), self._clock.now)
        self._referrals_due = min(self._referrals_due, self._referrals.next_timeout(self._clock.now))

    # -- the process

    def receive(self, datagram: bytes, place: Place, now: float, mode: Mode) -> None:
        """Handle a datagram."""
        if datagram.startswith(PREFIX):
            self.announcer.receive(datagram, place, now)
        elif not self.announcer.is_redundant_beacon(datagram):
            sighting = self.core.receive_datagram(datagram, place.host, place.interface, now, mode)
            if sighting is not None and sighting.is_departure:
                self._detector.said_goodbye(sighting.uuid, now)
            elif sighting is not None:
                self.announcer.beacon_heard(sighting.uuid, place, now)

    def handle_timeout(self, now: float) -> None:
        """Handle expired timers."""
        self.core.handle_timeout(now)
        if now >= self.announcer.next_timeout():
            self.announcer.handle_timeout(now)
        if now >= self._detector.wake_at:
            self._detector.handle_timeout(now)
        if now >= self._retries.next_timeout():
            self._retry_lost_peers(now)
        if now >= self._referrals_due:
            # A real node would connect to the nodes that do not answer.
            for sighting in self._referrals.handle_timeout(now):
                self._retries.add(sighting.uuid, now)
            self._referrals.to_check(now)
            self._referrals_due = self._referrals.next_timeout(now)

    def _retry_lost_peers(self, now: float) -> None:
        for uuid in self._retries.pop_due(now):
            if now > (other := self._network.hosts[uuid]).died_at + _RETRY_FOR:
                self._retries.cancel(uuid)
            else:
                self.refer(other)

    def next_timeout(self) -> float:
        """Return when `handle_timeout` is due."""
        discovery = min(self.core.next_timeout(), self.announcer.next_timeout(), self._referrals_due)
        return min(discovery, self._detector.wake_at, self._retries.next_timeout())

    def packets_to_send(self, now: float) -> Packets:
        """Report events and perform actions, then return the queued datagrams."""
        table = self.table
        while table.events:
            self._handle_event(table.events.popleft(), now)
        while table.actions:
            self._perform(table.actions.popleft(), now)
        self.core.broadcast_reports(now)
        broadcast = [(route.mode, datagram) for route, datagram in self.core.datagrams_to_send()]
        return Packets(broadcast, self.announcer.datagrams_to_send() + self._goodbyes)

    def _handle_event(self, event: AnyEvent, now: float) -> None:
        if isinstance(event, Entered):
            self._retries.returned(event.peer.uuid, now)
        elif isinstance(event, Exited):
            has_left = event.reason == "goodbye"
            self.announcer.forget(event.peer.uuid, now + has_left * TIMINGS.departed)
            if self._network.is_routed and not has_left:
                self._retries.add(event.peer.uuid, now)
        if not isinstance(event, Recovered):
            self._on_event(event)

    def _perform(self, action: Action, now: float) -> None:
        match action:
            case SendPing(uuid=uuid):
                self.announcer.ping(uuid, now)
            case SendIndirectProbe(member=member, uuid=uuid):
                self.announcer.send_indirect_probe(member, MemberStatus(uuid), now)
            case SendReport(uuid=uuid, suspicion=suspicion, recipients=recipients, broadcast=broadcast):
                self.announcer.report(uuid, suspicion, recipients, now, broadcast=broadcast)
            case Probe(uuid=uuid, timeout=timeout):
                self._probe(uuid, timeout)

    def _probe(self, uuid: UUID, timeout: float) -> None:
        """Start a probe, or repeat the interim result of a running one, as `Prober` does."""
        if uuid not in self._probing:
            self._probing[uuid] = False
            self._network.probe(self._host, self._network.hosts[uuid], timeout, partial(self._probed, uuid))
        elif self._probing[uuid]:
            self._clock.after(0.0, self._probed, uuid, Evidence.ACCEPTS)

    def _probed(self, uuid: UUID, found: Evidence) -> None:
        if self._network.is_running(self._host):
            if found is not Evidence.ACCEPTS:
                self._probing.pop(uuid, None)
            elif uuid in self._probing:
                self._probing[uuid] = True
            self._detector.evidence(uuid, found, self._clock.now)
            self._network.flush(self._host)
        elif self._host.is_alive:
            self._clock.at(self._host.resumes_at, self._probed, uuid, found)

    # -- events of the announcer

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        """Add a node that proved its presence."""
        via = "gossip" if self._network.is_routed else "beacon"
        self.table.met(uuid, self._understood(advertisement), place, self._clock.now, via)
        return True

    def _understood(self, advertisement: Advertisement) -> Advertisement:
        return advertisement if self._on_ring else Advertisement("", PORT, 0, interval=advertisement.interval)

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None:
        """Handle a datagram from a peer."""
        if (record := self.table.records.get(uuid)) is not None and record.failed_probes:
            self.announcer.returned(uuid, self._clock.now)
        self.table.heard(uuid, advertisement and self._understood(advertisement), self._clock.now)

    def handle_indirect_probe(self, member: UUID, status: MemberStatus) -> None:
        """Answer an indirect ping."""
        now = self._clock.now
        if (heard_at := self._detector.confirmed_at(status.uuid, now)) is not None:
            self.announcer.send_indirect_ack(member, MemberStatus(status.uuid, max(0.0, now - heard_at)), now)

    def handle_indirect_ack(self, member: UUID, status: MemberStatus) -> None:
        """Handle an indirect ack."""
        self._detector.handle_indirect_ack(status.uuid, self._clock.now - status.age)

    def reported(self, reporter: UUID, uuid: UUID, suspicion: Suspicion) -> None:
        """Verify a report, unless this imitates a release that predates the ring."""
        if self._on_ring:
            self._detector.reported(uuid, reporter, suspicion, self._clock.now)

    def rejoined(self) -> None:
        """Ping all peers."""
        self._detector.ping_all(self._clock.now, on_link=True)
