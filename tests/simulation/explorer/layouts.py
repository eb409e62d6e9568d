"""The networks on which scenarios run."""

from covey.mesh.topics.log import cursor, log, recent
from covey.mesh.topics.publishing import batching, recipient
from covey.system import folder_watch

from ..world.network import UDP
from ..world.patching import Patches

NAMES = "abcdefgh"
"""Those of the members, and of their hosts."""
KINDS = ("link", "link", "link", "two links", "routed", "no udp", "firewalls", "nat", "nat", "nat")
BRIEF_KINDS = ("two links", "routed", "routed", "no udp", "no udp", "firewalls", "nat", "nat")
_CLOCK_OFFSETS = (0, 0.3, -3, 3600, -3600)
_NARROW = 250_000 // 8
"""The bytes per second of a mobile link."""
_NARROW_QUEUE = 65_536
_TIGHT_TCP_BUFFER = 32_768
KEY_POLL_INTERVAL = 8.0
"""There is no inotify, and reading all keys twice a second would take a fifth of the CPU time."""


class Layout:
    """Hosts for the seeds and the members.

    Attributes:
        seeds: the hosts of the seeds; none if everybody shares a link.
        hosts: the host of each member. Two members may share one.
        sensor_host: a further host for short-lived publishers, if there is one.
        slow_host: the host on a lasting mobile or satellite link, if there is one.
    """

    def __init__(self, world, random, size, kinds=KINDS, *, for_drills=False, has_sensor=False):
        self.kind = random.choice(kinds)
        if size == 2 and self.kind != "two links":  # There is no room for a seed.
            self.kind = "link"
        self.is_local = self.kind in ("link", "two links")
        self.slow_host = None
        self._added_round_trip = 0.0
        self._is_narrow = False
        self.seeds = []
        self.hosts = []
        self.links = []
        self._world = world
        self._random = random
        if self.is_local:
            self._build_local(size)
        else:
            self._build_sites(size, min_members=3 if for_drills else 2)
        if random.random() < 0.15 and not for_drills:
            self.hosts[-1] = self.hosts[0]
        self.sensor_host = None
        if has_sensor:
            link = self.links[0] if self.is_local else random.choice(self.links)
            self.sensor_host = world.host("sensor", link)
        for host in self.hosts:
            host.interface.is_wifi = random.random() < 0.1 and not for_drills
        # Everything takes longer on a slow path, so a larger mesh would cost several times the usual CPU time.
        may_be_slow = size <= 3 or for_drills
        slow_share = 0.4 if for_drills or has_sensor else 0.15
        if random.random() < slow_share and may_be_slow:
            candidates = list(self.hosts[:3])
            if has_sensor:
                candidates += [self.sensor_host] * 2
            self._slow_down(random.choice(candidates))
        self.has_clock_offsets = random.random() < 0.3
        if self.has_clock_offsets:
            for host in [*self.hosts, *[self.sensor_host] * has_sensor]:
                host.clock_offset = random.choice(_CLOCK_OFFSETS)

    @property
    def is_slow(self):
        return self.slow_host is not None

    @property
    def is_thin(self):
        """Whether a path may carry less than 50 kB/s. After a loss, TCP sends only ten packets per round trip."""
        return self._is_narrow or self._added_round_trip >= 0.3

    @property
    def needs_relays(self):
        return self.kind in ("firewalls", "nat")

    def needs_seed(self, first, second):
        """Return whether two hosts may be unable to reach each other without a seed."""
        is_apart = first.interface.link is not second.interface.link
        has_seed = first in self.seeds or second in self.seeds
        return self.needs_relays and is_apart and not has_seed

    @property
    def max_latency(self):
        """The seconds that a packet needs between the most distant hosts, beyond those of a LAN."""
        if self.is_local:
            return 0.0
        backbone = self._world.backbone
        return backbone.latency + backbone.jitter + 2 * max(link.latency for link in self.links)

    @property
    def round_trip(self):
        """The longest round trip in seconds, perhaps through a seed."""
        return 0.02 + 2 * self.max_latency * (2 if self.needs_relays else 1) + self._added_round_trip

    @property
    def queue_delay(self):
        """The seconds that a full queue adds to the round trip."""
        return _NARROW_QUEUE / _NARROW if self._is_narrow else 0.0

    def transfer_time(self, size):
        """Return the seconds that TCP needs for this many bytes on the slowest path, with tight buffers."""
        on_the_wire = size / _NARROW if self._is_narrow else 0.0
        return on_the_wire + size / _TIGHT_TCP_BUFFER * self.round_trip

    def __str__(self):
        if not self.is_slow:
            return self.kind
        return f"{self.kind}, {self._added_round_trip:g} s round trip{', 250 kbit/s' * self._is_narrow}"

    def _slow_down(self, host):
        self.slow_host = host
        self._added_round_trip = self._random.choice((0.15, 0.3, 0.6, 1.3, 2))
        self._world.delay(self._added_round_trip / 2, lambda packet, to: host in (packet.sender, to))
        self._is_narrow = self._random.random() < 0.4
        if self._is_narrow:
            for interface in host.interfaces:
                interface.bandwidth = _NARROW
                interface.queue_size = _NARROW_QUEUE

    def _link(self, **options):
        latency = self._random.choice((1e-4, 3e-4, 2e-3))
        reordering = self._random.choice((0, 0, 0.02))
        link = self._world.link(latency=latency, reordering=reordering, **options)
        self.links.append(link)
        return link

    def _build_local(self, size):
        main = self._link(bandwidth=self._random.choice((None, 125e6, 12.5e6)))
        second = self._link() if self.kind == "two links" else None
        for name in NAMES[:size]:
            links = [main, second] if second and self._random.random() < 0.6 else [main]
            self.hosts.append(self._world.host(name, *self._random.sample(links, len(links))))

    def _build_sites(self, size, min_members):
        world = self._world
        random = self._random
        world.backbone.latency = random.choice((0.002, 0.01, 0.04))
        world.backbone.jitter = world.backbone.latency / 4
        count = min(random.choice((1, 1, 2)), size - min_members)
        self.seeds = [world.host(f"seed{n + 1}", world.backbone) for n in range(count)]
        sites = [self._site() for _ in range(3)]
        for name in NAMES[: size - count]:
            self.hosts.append(world.host(name, random.choice([*sites, *sites, world.backbone])))
        if self.kind == "no udp":
            world.drop(
                lambda packet, to: (
                    packet.protocol is UDP and packet.sender.interface.link is not to.interface.link
                )
            )

    def _site(self):
        if self.kind == "nat":
            return self._link(nat=self._random.choice(("cone", "cone", "symmetric")))
        return self._link(routed=True, firewall=self.kind == "firewalls")


def limits(world, *, tight):
    """Return a context manager that sets limits. A few hundred messages overflow tight ones."""
    values = [(folder_watch, "_INTERVAL", KEY_POLL_INTERVAL)]
    if tight:
        values += [
            (cursor, "MAX_QUEUED_BATCHES", 120),
            (cursor, "MAX_QUEUED_BYTES", 1_000_000),
            (recipient, "MAX_WAITED_BYTES", 200_000),
            (log, "MAX_BATCH_BYTES", 128 << 10),
            (recent, "MAX_RECENT_BYTES", 200_000),
            (batching, "MAX_EXPANDED_BYTES", 200_000),
        ]
        for host in world.hosts.values():
            host.max_buffer_size = 65_536
            host.tcp_buffer_size = _TIGHT_TCP_BUFFER
    patches = Patches()
    for module, name, value in values:
        patches.set(module, name, value)
    return patches
