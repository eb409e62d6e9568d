"""Lightweight nodes, which are cheap enough to simulate thousands.

Each has its own announcement schedule, and a real announcer for its exchanges with fully simulated nodes. Instead
of a peer table, all nodes on one side of a partition share a `SharedView`. Their handshakes with each other are
modelled only by the time they take (`ChallengeLimiter`).
"""

from bisect import bisect_left, insort
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.open_announcer import OpenAnnouncer
from covey.discovery.announce.wire import MAGIC, PREFIX, QUERY_LIMIT, UUID_AT, OpenSealing
from covey.discovery.beacon.codec import BEACON_PERIOD, Beacon, encode
from covey.discovery.beacon.pace import BeaconSettings, Pace, phase_of
from covey.discovery.beacon.routes import Mode
from covey.discovery.sighting import Place

from .full_node import ADVERTISEMENT
from .network import PORT, Host, Network, Packets

_MODES = (Mode.BROADCAST, Mode.MULTICAST_V4)
_MEAN_ACK_AGE = 0.5
"""Seconds since a node last heard a healthy neighbour, on average."""


class SharedView:
    """The hosts that the lightweight nodes on one side of a partition consider alive.

    Attributes:
        arrivals: the number of hosts added so far.
    """

    def __init__(self) -> None:
        self.arrivals = 0
        self._ring: list[Host] = []
        self._members: set[Host] = set()

    def __len__(self) -> int:
        return len(self._ring)

    def add(self, host: Host) -> bool:
        """Add a host; return whether it is new."""
        if host in self._members:
            return False
        self.arrivals += 1
        self._members.add(host)
        insort(self._ring, host, key=_position)
        return True

    def remove(self, host: Host) -> bool:
        """Remove a host; return whether it was there."""
        if host not in self._members:
            return False
        self._members.remove(host)
        del self._ring[bisect_left(self._ring, _position(host), key=_position)]
        return True

    def around(self, host: Host, reach: int) -> list[Host]:
        """Return up to `reach` hosts on each side of `host` on the ring."""
        ring = self._ring
        if not ring:
            return []
        start = bisect_left(ring, _position(host), key=_position)
        end = start + 1 if host in self._members else start
        # On a small ring, the two sides overlap.
        nearby = dict.fromkeys(ring[index % len(ring)] for index in range(start - reach, end + reach))
        return [other for other in nearby if other is not host]


def _position(host: Host) -> int:
    return host.uuid.int


class ChallengeLimiter:
    """A token bucket that models the rate at which a node can challenge new nodes."""

    __slots__ = ("_at", "_burst", "_rate", "_tokens", "_waiting")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._tokens = burst
        self._burst = burst
        self._waiting = 0.0
        self._at = 0.0

    def share(self, newcomers: int, now: float) -> float:
        """Add new nodes, and return the fraction of the waiting nodes that can be challenged now."""
        budget = self._tokens + (now - self._at) * self._rate
        served = min(budget, self._waiting)
        self._at = now
        self._tokens = min(self._burst, budget - served)
        self._waiting += newcomers - served
        challenged = min(self._tokens, self._waiting)
        share = challenged / self._waiting if self._waiting else 1.0
        self._tokens -= challenged
        self._waiting -= challenged
        return share


class LightNode(AnnouncementListener):
    """A node without a peer table of its own. Implements `Process`."""

    def __init__(self, network: Network, host: Host, settings: BeaconSettings, view: SharedView) -> None:
        self.announcer = OpenAnnouncer(host.uuid, OpenSealing(), self, 1, network.random.randbytes)
        self.announcer.update(replace(ADVERTISEMENT, probe_interval=settings.interval))
        self._pace = Pace(settings, phase_of(host.uuid))
        self._network = network
        self._host = host
        self._settings = settings
        self._view = view
        self._beacon = encode(Beacon(host.uuid, PORT))
        self._limiter = ChallengeLimiter(*QUERY_LIMIT)
        self._arrivals = 0
        self._round = -1
        self._broadcast: list[tuple[Mode, bytes]] = []
        self._goodbyes: list[tuple[Place, bytes]] = []

    def start(self, now: float) -> None:
        """Start announcing in all modes."""
        self._pace.start(now)
        self._pace.take_due(now)
        self._broadcast += [(mode, self.announcer.announcement(now)) for mode in _MODES]
        self._broadcast += [(mode, self._beacon) for mode in _MODES]

    def leave(self) -> None:
        """Queue goodbyes."""
        self._pace.stop()
        goodbyes = self._settings.goodbyes * [encode(Beacon(self._host.uuid, 0))]
        self._broadcast += [(mode, goodbye) for goodbye in goodbyes for mode in _MODES]
        self._goodbyes = [
            (place, goodbye) for goodbye in goodbyes for place in self.announcer.off_link_places()
        ]

    def healed(self, now: float) -> None:
        """Announce early, because several lost nodes are back."""
        self._count_nodes(now)
        self._pace.healed(now)

    def receive(self, datagram: bytes, place: Place, now: float, mode: Mode) -> None:
        """Handle a datagram from a fully simulated node."""
        if datagram.startswith(PREFIX):
            sender = UUID(bytes=datagram[len(MAGIC) :][UUID_AT])
            if self.announcer.knows(sender, now) or self._network.random.random() < self._count_arrivals(now):
                self.announcer.receive(datagram, place, now)

    def handle_timeout(self, now: float) -> None:
        """Queue the announcements and beacons that are due."""
        self.announcer.handle_timeout(now)
        if now < self._pace.next_timeout():
            return
        self._count_nodes(now)
        if self._pace.take_due(now):
            self._round += 1
            mode = _MODES[self._round % len(_MODES)]
            self._broadcast.append((mode, self.announcer.announcement(now)))
            if self._round % BEACON_PERIOD == 0:
                self._broadcast.append((mode, self._beacon))

    def next_timeout(self) -> float:
        """Return when `handle_timeout` is due."""
        return min(self._pace.next_timeout(), self.announcer.next_timeout())

    def packets_to_send(self, now: float) -> Packets:
        """Return the queued datagrams, and clear the queue."""
        broadcast = self._broadcast
        self._broadcast = []
        for copies in self.announcer.reports_to_broadcast(len(_MODES), now):
            broadcast += zip(_MODES, copies, strict=True)
        unicast = self.announcer.datagrams_to_send() + self._goodbyes
        return Packets(() if self._network.is_routed else broadcast, unicast)

    def handle_indirect_probe(self, member: UUID, uuid: UUID) -> None:
        """Answer an indirect ping as a neighbour of its subject would."""
        subject = self._network.hosts[uuid]
        now = self._network.schedule.now
        if subject.is_alive and self._network.reaches(subject, self._host):
            self.announcer.send_indirect_ack(member, uuid, _MEAN_ACK_AGE, now)

    def _count_nodes(self, now: float) -> None:
        self._count_arrivals(now)
        others = max(0, len(self._view) - 1)
        self._pace.nodes_known(others, others, on_ring=True)
        self.announcer.update(
            replace(ADVERTISEMENT, interval=self._pace.interval, probe_interval=self._settings.interval)
        )

    def _count_arrivals(self, now: float) -> float:
        """Return the chance that the rate limit admits a new node, given all others that appeared with it."""
        newcomers = self._view.arrivals - self._arrivals
        self._arrivals = self._view.arrivals
        return self._limiter.share(newcomers, now)
