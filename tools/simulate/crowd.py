"""The lightweight nodes as a whole: their shared views, and the monitors that are started when a fault occurs."""

from collections.abc import Iterable
from functools import partial
from math import inf

from covey.discovery.announce.precautions import Quorum
from covey.discovery.announce.wire import KIND_ADVERTISEMENT, MAGIC, Suspicion
from covey.discovery.beacon.pace import BeaconSettings
from covey.mesh.peers.actions import SendReport

from .light_node import LightNode, SharedView
from .monitor import Monitor
from .network import Host, Network

# Numbers of hosts on each side of a node.
_NEIGHBOURS = 2
_MONITORS = 3  # They start monitors when it fails.
_SECTION = 13  # They are in a monitor's peer table.
_ANNOUNCEMENT = MAGIC + bytes((KIND_ADVERTISEMENT, 0))
_HEAL_INTERVAL = 0.5
"""Minimum seconds between two passes over all nodes when lost ones return."""


class Crowd:
    """Models what the lightweight nodes do about faults."""

    def __init__(self, network: Network, settings: BeaconSettings) -> None:
        self._network = network
        self._settings = settings
        self._views = SharedView(), SharedView()
        self._returned = Quorum(), Quorum()
        self._healed_at = [-inf, -inf]
        self._nodes: dict[Host, LightNode] = {}
        self._monitors: dict[Host, Monitor] = {}
        self._dropped: set[Host] = set()
        network.on_broadcast = self._overhear

    def add(self, host: Host) -> LightNode:
        """Create the node of a host."""
        node = LightNode(self._network, host, self._settings, self._views[host.side])
        self._nodes[host] = node
        return node

    def _sides(self, host: Host) -> Iterable[int]:
        return (host.side,) if self._network.is_partitioned else (0, 1)

    def _overhear(self, sender: Host, datagram: bytes) -> None:
        if datagram.startswith(_ANNOUNCEMENT) and sender.is_alive and sender.is_plugged_in:
            self.appeared(sender)

    def appeared(self, host: Host) -> None:
        """Handle a node that has announced itself, or that a seed has reported."""
        now = self._network.schedule.now
        for side in self._sides(host):
            is_back = self._views[side].add(host) and host in self._dropped
            if is_back and self._returned[side].count(host.uuid, now) and now > self._healed_at[side]:
                self._healed_at[side] = now + _HEAL_INTERVAL
                self._announce_early(side, now)

    def _announce_early(self, side: int, now: float) -> None:
        for host, node in self._nodes.items():
            if host.side == side and self._network.is_running(host):
                node.healed(now)
                self._network.flush(host)

    def left(self, host: Host) -> None:
        """Handle a goodbye."""
        for side in self._sides(host):
            self._views[side].remove(host)

    # -- faults

    def failed(self, host: Host) -> None:
        """Start the monitors around a host that was killed or frozen, or is leaving."""
        for side, view in enumerate(self._views):
            self._start_monitors(
                neighbour for neighbour in view.around(host, _MONITORS) if neighbour.side == side
            )

    def partitioned(self) -> None:
        """Start all monitors."""
        self._start_monitors(self._nodes)

    def _start_monitors(self, hosts: Iterable[Host]) -> None:
        self._monitors = {host: monitor for host, monitor in self._monitors.items() if monitor.is_active}
        for host in hosts:
            if host in self._nodes and host.is_alive:
                if host not in self._monitors:
                    on_report = partial(self._report, host)
                    on_exit = partial(self.declared_dead, host)
                    interval = self._settings.interval
                    self._monitors[host] = Monitor(self._network, host, interval, on_report, on_exit)
                self._monitors[host].watch(self._views[host.side].around(host, _SECTION))

    def _report(self, sender: Host, report: SendReport) -> None:
        """Send a monitor's report to the fully simulated nodes by datagram, and to nearby monitors directly."""
        network = self._network
        recipients = report.recipients
        nearby = [network.hosts[uuid] for uuid in recipients]
        if report.broadcast:
            nearby = self._views[sender.side].around(sender, _SECTION)
            recipients = [host.uuid for host in network.full] if network.is_routed else []
        self._nodes[sender].announcer.report(
            report.uuid, report.suspicion, recipients, network.schedule.now, broadcast=report.broadcast
        )
        network.flush(sender)
        for host in nearby:
            if host in self._monitors and network.delivers(sender, host):
                network.schedule.after(network.trip_time(), self._monitors[host].reported, sender, report)

    def declared_dead(self, observer: Host, host: Host) -> None:
        """Handle a node being declared dead. If that is correct, all reachable lightweight nodes do the same."""
        if host.is_alive and self._network.reaches(host, observer):
            return
        for side in self._sides(observer):
            if self._views[side].remove(host):
                self._dropped.add(host)
                self._drop(host, side)

    def _drop(self, host: Host, side: int) -> None:
        """Make the nodes on one side forget a host, and pass that on to their fully simulated neighbours."""
        network = self._network
        now = self._network.schedule.now
        if host.is_full:
            for other, node in self._nodes.items():
                if other.side == side:
                    node.announcer.forget(host.uuid, now)
        for full in network.full:
            for neighbour in self._views[side].around(full, _NEIGHBOURS):
                if neighbour.side == side and neighbour in self._nodes and network.is_running(neighbour):
                    announcer = self._nodes[neighbour].announcer
                    announcer.report(host.uuid, Suspicion.UNREACHABLE, [full.uuid], now, broadcast=False)
                    network.flush(neighbour)
