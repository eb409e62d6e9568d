"""Simulated nodes, at two levels of fidelity.

A `SimulatedListener` runs a real node's beacon, announcer and peer table; only asyncio and sockets are
replaced.

A `Speaker` is cheap enough to simulate ten thousand. All nodes on one side of a partition receive the same
datagrams, so they share one `Audience`, which records which nodes are present and when each was last heard. A
speaker has its own send rate, and its own announcer for exchanges with listeners. Exchanges between speakers
are modelled only by the time they take: a node queries a limited number of new nodes per second
(`QueryLimiter`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.announcer import AnnouncementListener, OpenAnnouncer
from covey.discovery.announce.wire import PREFIX, QUESTIONS, Advertisement, OpenSealing, Word
from covey.discovery.beacon.codec import BEACON_PERIOD, Beacon, OpenBeacons, encode
from covey.discovery.beacon.core import BeaconCore
from covey.discovery.beacon.pace import Audience, BeaconSettings, Pace, phase_of
from covey.discovery.beacon.routes import Mode, plan_routes
from covey.discovery.directory import Directory
from covey.discovery.medium import Announcement
from covey.discovery.sighting import Place, Sighting
from covey.mesh.events import Entered, Event, Exited
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Action, Ask, AskWitness, Evidence, Probe
from covey.mesh.peers.ping_schedule import OwnIntervals
from covey.mesh.peers.table import PeerTable
from covey.system.interface import Flag, Hardware, Interface

PORT = 49152


class NetworkTraffic(NamedTuple):
    """Datagrams that a node sends."""

    shouted: Sequence[tuple[Mode, bytes]] = ()
    """Broadcast and multicast datagrams."""
    answers: Sequence[tuple[Place, bytes]] = ()
    """Unicast datagrams."""


BUFFER = 1300
"""Datagrams that fit into the kernel's receive buffer: 1 MiB with its overhead."""
_READ_RATE = 25_000.0
"""Datagrams that a node can read per second."""

_FLAGS = Flag.UP | Flag.BROADCAST | Flag.MULTICAST
_INTERFACE = Interface("eth0", 2, _FLAGS, Hardware.ETHERNET, 4, "10.0.0.1", 8)
_ROUTES = plan_routes([_INTERFACE], list(Mode))
"""The modes of a node with IPv4: broadcast and a multicast group."""
_TIMINGS = Timings()


class SimulatedListener(AnnouncementListener):
    """A fully simulated node.

    Args:
        on_probe: called with the node to probe and the timeout in seconds.
    """

    def __init__(
        self,
        uuid: UUID,
        settings: BeaconSettings,
        random: Callable[[int], bytes],
        on_event: Callable[[Event], None],
        on_probe: Callable[[UUID, float], None],
    ) -> None:
        self.announcer = OpenAnnouncer(uuid, OpenSealing(), self, 1, random, is_open=True)
        self.announcer.update(Advertisement("", PORT, 0, "simulated"))
        self.core = BeaconCore(Announcement(uuid, PORT, announcer=self.announcer), OpenBeacons(), settings)
        self.directory = Directory()
        self.table = PeerTable("simulated", _TIMINGS, lambda: OwnIntervals(self.core.interval))
        self._detector = self.table.detector
        self.view: set[UUID] = set()
        self.overrun = 0
        """Datagrams that were lost because the buffer was full."""
        self._on_event = on_event
        self._on_probe = on_probe
        self._backlog = self._read_at = self._now = 0.0

    def receive(self, datagram: bytes, place: Place, now: float, mode: Mode) -> NetworkTraffic:
        """Handle a datagram, or drop it if the buffer is full; return what to send."""
        self._now = now
        self._backlog = max(0.0, self._backlog - (now - self._read_at) * _READ_RATE) + 1
        self._read_at = now
        if self._backlog > BUFFER:
            self._backlog -= 1
            self.overrun += 1
        elif datagram.startswith(PREFIX):
            self.announcer.receive(datagram, place, now)
        elif self.announcer.is_redundant_beacon(datagram):
            self.core.count_skipped()
        else:
            self._handle_beacon(datagram, place, now, mode)
        return self._process_actions(now)

    def start(self, now: float) -> NetworkTraffic:
        """Start in all modes."""
        self.core.start(_ROUTES, now)
        return self._process_actions(now)

    def handle_timeout(self, now: float) -> NetworkTraffic:
        """Handle expired timers."""
        self._now = now
        self.core.handle_timeout(now)
        self.announcer.handle_timeout(now)
        self.directory.handle_timeout(now)
        if now >= self._detector.wake_at:
            self._detector.handle_timeout(now)
        return self._process_actions(now)

    def leave(self) -> NetworkTraffic:
        """Send goodbyes in all modes, and stop."""
        self.core.leave()
        return NetworkTraffic([(route.mode, datagram) for route, datagram in self.core.datagrams_to_send()])

    def evidence(self, uuid: UUID, found: Evidence, now: float) -> NetworkTraffic:
        """Handle the result of a probe."""
        self._detector.evidence(uuid, found, now)
        return self._process_actions(now)

    def next_timeout(self) -> float:
        """Return when `handle_timeout` is due."""
        return min(self.core.next_timeout(), self.announcer.next_timeout(), self._detector.wake_at)

    # -- events of the announcer

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        sighting = Sighting(uuid, "beacon", place.endpoint(advertisement.port), interface=place.interface)
        self.directory.receive_sighting(sighting, self._now)
        self.table.met(uuid, advertisement, place, self._now)
        return True

    def moved(self, uuid: UUID, advertisement: Advertisement, place: Place) -> None:
        self.table.moved(uuid, advertisement, place)

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None:
        self.table.heard(uuid, advertisement, self._now)

    def doubted(self, witness: UUID, word: Word) -> None:
        heard_at = self.table.last_heard(word.uuid)
        if heard_at is not None:
            self.announcer.vouch(witness, Word(word.uuid, max(0.0, self._now - heard_at)), self._now)

    def vouched(self, witness: UUID, word: Word) -> None:
        self._detector.vouched(word.uuid, self._now - word.age)

    # -- effects

    def _handle_beacon(self, datagram: bytes, place: Place, now: float, mode: Mode) -> None:
        sighting = self.core.receive_datagram(datagram, place.host, place.interface, now, mode)
        if sighting is None:
            return
        if sighting.is_departure:
            self._detector.said_goodbye(sighting.uuid, now)
        else:
            self.announcer.beacon_heard(sighting.uuid, place, now)

    def _process_actions(self, now: float) -> NetworkTraffic:
        """Report events, query other nodes, and return the datagrams to send."""
        table = self.table
        while table.events:
            self._handle_event(table.events.popleft(), now)
        while table.actions:
            self._perform(table.actions.popleft(), now)
        shouted = [(route.mode, datagram) for route, datagram in self.core.datagrams_to_send()]
        return NetworkTraffic(shouted, self.announcer.datagrams_to_send())

    def _handle_event(self, event: Event, now: float) -> None:
        if isinstance(event, Entered):
            self.view.add(event.peer.uuid)
            self.directory.node_connected(event.peer.uuid)
        elif isinstance(event, Exited):
            uuid = event.peer.uuid
            self.view.discard(uuid)
            rest = _TIMINGS.departed if event.reason == "goodbye" else 0.0
            self.announcer.forget(uuid, now + rest)
            self.directory.node_departed(uuid)
        self._on_event(event)

    def _perform(self, action: Action, now: float) -> None:
        match action:
            case Probe(uuid=uuid, patience=patience):
                self._on_probe(uuid, patience)
            case Ask(uuid=uuid):
                self.announcer.ask(uuid, now)
            case AskWitness(witness=witness, uuid=uuid):
                self.announcer.doubt(witness, Word(uuid), now)


_SILENT = 1.8
"""Intervals after which a node counts as silent."""


class Crowd:
    """The view shared by all speakers on one side of a partition."""

    def __init__(self, settings: BeaconSettings) -> None:
        self._settings = settings
        self._audience = Audience(settings.known)
        self._heard: dict[UUID, float] = {}
        self.newcomers = 0
        """The number of new nodes heard so far."""

    @property
    def size(self) -> int:
        """The number of known nodes."""
        return self._audience.total

    def hear(self, uuid: UUID, now: float) -> None:
        """Handle a broadcast datagram."""
        self.newcomers += self._audience.heard(uuid, now)
        # An announcement counts immediately, whereas a beacon must arrive twice.
        self._audience.heard(uuid, now)
        self._heard[uuid] = now

    def hear_goodbye(self, uuid: UUID) -> None:
        """Handle a goodbye."""
        self._audience.left(uuid)
        self._heard.pop(uuid, None)

    def last_heard(self, uuid: UUID) -> float | None:
        """Return when a node was last heard."""
        return self._heard.get(uuid)

    def forget_silent(self, now: float, interval: float) -> None:
        """Drop nodes that have been silent for too long."""
        self._audience.forget_silent(now, self._settings.forget_after * interval)


class QueryLimiter:
    """A token bucket that limits the rate at which a node queries new nodes."""

    __slots__ = ("_at", "_burst", "_rate", "_tokens", "_waiting")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._tokens = self._burst = burst
        self._waiting = self._at = 0.0

    def share(self, newcomers: int, now: float) -> float:
        """Add new nodes, and return the fraction of the waiting nodes that can be queried now."""
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._rate)
        self._at = now
        self._waiting += newcomers
        asked = min(self._tokens, self._waiting)
        share = asked / self._waiting if self._waiting else 1.0
        self._tokens -= asked
        self._waiting -= asked
        return share


class Speaker(AnnouncementListener):
    """A lightweight node with its own timers, which shares the view of a `Crowd`."""

    def __init__(
        self,
        uuid: UUID,
        settings: BeaconSettings,
        crowd: Crowd,
        random: Callable[[int], bytes],
        chance: Callable[[], float],
    ) -> None:
        self.uuid = uuid
        self.pace = Pace(settings, phase_of(uuid))
        self._settings = settings
        self._crowd = crowd
        self._chance = chance
        self._beacon = encode(Beacon(uuid, PORT))
        self._advertisement = Advertisement("", PORT, 0, "simulated")
        self._announcer = OpenAnnouncer(uuid, OpenSealing(), self, 1, random, is_open=True)
        self._announcer.update(self._advertisement)
        self._query_limiter = QueryLimiter(*QUESTIONS)
        self._noted = 0
        self._turn = -1
        self._now = 0.0

    def start(self, now: float) -> NetworkTraffic:
        """Start in all modes."""
        self.pace.start(now)
        self.pace.is_due(now)
        said = self._announcer.announcement(now), self._beacon
        return NetworkTraffic([(mode, one) for one in said for mode in (Mode.BROADCAST, Mode.MULTICAST_V4)])

    def handle_timeout(self, now: float) -> NetworkTraffic:
        """Send what is due."""
        self._now = now
        shouted = []
        if self.pace.is_due(now):
            self._count(now)
            self._turn += 1
            mode = Mode.MULTICAST_V4 if self._turn % 2 else Mode.BROADCAST
            shouted.append((mode, self._announcer.announcement(now)))
            if self._turn % BEACON_PERIOD == 0 or self.pace.interval <= self._settings.interval:
                shouted.append((mode, self._beacon))
        self._announcer.handle_timeout(now)
        return NetworkTraffic(shouted, self._announcer.datagrams_to_send())

    def receive(self, datagram: bytes, place: Place, now: float, mode: Mode) -> NetworkTraffic:
        """Handle a datagram of a fully simulated node."""
        self._now = now
        if datagram.startswith(PREFIX) and self._may_query(now):
            self._announcer.receive(datagram, place, now)
        return NetworkTraffic((), self._announcer.datagrams_to_send())

    def leave(self) -> NetworkTraffic:
        """Send goodbyes in all modes, and stop."""
        self.pace.stop()
        goodbye = encode(Beacon(self.uuid, 0))
        return NetworkTraffic(
            self._settings.goodbyes * [(Mode.BROADCAST, goodbye), (Mode.MULTICAST_V4, goodbye)]
        )

    def next_timeout(self) -> float:
        """Return when something is due."""
        return min(self.pace.next_timeout(), self._announcer.next_timeout())

    def _count(self, now: float) -> None:
        self._crowd.forget_silent(now, self.pace.interval)
        self.pace.nodes_known(self._crowd.size, self._crowd.size)
        if self._advertisement.interval != self.pace.interval:
            self._advertisement = replace(self._advertisement, interval=self.pace.interval)
            self._announcer.update(self._advertisement)

    def _may_query(self, now: float) -> bool:
        """Whether the rate limit allows querying this node, given all the others that appeared with it."""
        newcomers, self._noted = self._crowd.newcomers - self._noted, self._crowd.newcomers
        return self._chance() < self._query_limiter.share(newcomers, now)

    def doubted(self, witness: UUID, word: Word) -> None:
        """Answer an indirect probe with the time the node was last heard, unless that was too long ago."""
        heard_at = self._crowd.last_heard(word.uuid)
        if heard_at is not None and self._now - heard_at < _SILENT * self.pace.interval:
            self._announcer.vouch(witness, Word(word.uuid, self._now - heard_at), self._now)
