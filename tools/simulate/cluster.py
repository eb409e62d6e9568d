"""A simulated cluster: starts nodes on a network, and injects faults."""

from collections.abc import Callable
from functools import partial
from random import Random

from covey.discovery.beacon.pace import BeaconSettings
from covey.discovery.sighting import new_uuid
from covey.mesh.events import Event, Exited

from .crowd import Crowd
from .full_node import FullNode
from .light_node import LightNode
from .network import Host, Network


class Cluster:
    """Nodes on a `Network`. In a routed network, an ideal seed tells them about each other.

    Args:
        seed: seeds the random number generator.
        on_event: called with each peer event of a fully simulated node, and that node's host.

    Attributes:
        nodes: the fully simulated nodes, including dead ones.
        departed: the hosts whose nodes said goodbye.
    """

    def __init__(
        self, seed: int, settings: BeaconSettings, on_event: Callable[[Host, Event], None], *, is_routed: bool
    ) -> None:
        self.network = Network(Random(seed), is_routed=is_routed)
        self.schedule = self.network.schedule
        self.nodes: dict[Host, FullNode] = {}
        self.departed: set[Host] = set()
        self._settings = settings
        self._on_event = on_event
        self._crowd = Crowd(self.network, settings)
        self._processes: dict[Host, FullNode | LightNode] = {}

    def add(self, delay: float, side: int = 0, *, is_full: bool = True) -> Host:
        """Add a node that starts after `delay` seconds."""
        host = self.network.add_host(new_uuid(self.network.random.randbytes), side, is_full=is_full)
        if is_full:
            on_event = partial(self._handle_event, host)
            self.nodes[host] = FullNode(self.network, host, self._settings, on_event)
        host.process = self.nodes[host] if is_full else self._crowd.add(host)
        self._processes[host] = host.process
        self.schedule.after(delay, self._start, host)
        return host

    def _start(self, host: Host) -> None:
        self.network.boot(host)
        self._processes[host].start(self.schedule.now)
        self.network.flush(host)
        if self.network.is_routed:
            self._introduce(host)

    def _introduce(self, host: Host) -> None:
        """Do the seed's job: tell a node and all others within reach about each other."""
        self._crowd.appeared(host)
        others = self.network.living if host.is_full else self.network.full
        for other in list(others):
            if other is not host and self.network.reaches(host, other):
                self._refer(host, other)
                self._refer(other, host)

    def _refer(self, host: Host, other: Host) -> None:
        if host.is_full and self.network.is_running(host):
            self.nodes[host].refer(other)
            self.network.flush(host)
        elif host.is_full and host.is_alive:
            self.schedule.at(host.resumes_at, self._refer, host, other)

    def _handle_event(self, host: Host, event: Event) -> None:
        if isinstance(event, Exited):
            self._crowd.declared_dead(host, self.network.hosts[event.peer.uuid])
        self._on_event(host, event)

    # -- faults

    def kill(self, host: Host, *, vanish: bool = False) -> None:
        """Kill a node; with `vanish`, its machine stops answering too."""
        self.network.kill(host, vanish=vanish)
        self._crowd.failed(host)

    def leave(self, host: Host) -> None:
        """Let a node say goodbye and exit."""
        self.departed.add(host)
        self._processes[host].leave()
        self.network.flush(host)
        self.kill(host)
        self._crowd.left(host)

    def freeze(self, host: Host, seconds: float) -> None:
        """Stop a node's process for a while."""
        self.network.freeze(host, seconds)
        self._crowd.failed(host)

    def partition(self, seconds: float) -> None:
        """Separate the two sides for a while."""
        self.network.is_partitioned = True
        self._crowd.partitioned()
        self.schedule.after(seconds, self._heal, set(self.network.living))

    def _heal(self, older: set[Host]) -> None:
        self.network.is_partitioned = False
        if not self.network.is_routed:
            return
        for host in list(self.network.living):
            if host in older:
                self._crowd.appeared(host)  # Lost peers are found by retries, without the seed.
            else:
                self._introduce(host)
