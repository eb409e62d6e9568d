"""The failure detector of a lightweight node, which runs only while one of its neighbours has a fault."""

from collections.abc import Callable, Iterable
from functools import partial
from math import inf

from msgspec.structs import replace

from covey.mesh.events import Exited
from covey.mesh.peers.actions import Action, Evidence, Probe, SendPing, SendReport
from covey.mesh.peers.ping_schedule import OwnIntervals
from covey.mesh.peers.table import PeerTable

from .full_node import ADVERTISEMENT, TIMINGS
from .network import Host, Network

_NEVER = 3600.0
"""An announcement interval that keeps a monitor from expecting broadcasts, which it does not receive."""
_LIFETIME = 9.0
"""Probe intervals for which a monitor runs after a fault: long enough to repeat its reports."""


class Monitor:
    """A real peer table that holds a section of the ring. Its pings are resolved without encoding datagrams.

    Args:
        interval: the probe interval in seconds.
        on_report: called with each report that the node sends.
        on_exit: called with each host that it declares dead.
    """

    def __init__(
        self,
        network: Network,
        host: Host,
        interval: float,
        on_report: Callable[[SendReport], None],
        on_exit: Callable[[Host], None],
    ) -> None:
        self.table = PeerTable(ADVERTISEMENT.mesh, TIMINGS, OwnIntervals(_NEVER, interval), own=host.uuid)
        self._advertisement = replace(ADVERTISEMENT, interval=_NEVER, probe_interval=interval)
        self._network = network
        self._clock = network.schedule
        self._host = host
        self._on_report = on_report
        self._on_exit = on_exit
        self._timer = inf
        self._ends_at = inf

    @property
    def is_active(self) -> bool:
        """Whether it is still running."""
        return self._clock.now < self._ends_at and self._host.is_alive

    def watch(self, hosts: Iterable[Host]) -> None:
        """Add hosts, each last heard at some time in the past interval, and keep running for a while."""
        now = self._clock.now
        interval = self._advertisement.probe_interval
        self._ends_at = now + _LIFETIME * interval
        for host in hosts:
            if host.uuid not in self.table:
                heard_at = now - self._network.random.uniform(0, interval)
                self.table.met(host.uuid, self._advertisement, host.place, heard_at)
        self.table.detector.wake_at = now
        self._drain()

    def reported(self, reporter: Host, report: SendReport) -> None:
        """Handle another node's report."""
        self._run(partial(self.table.detector.reported, report.uuid, reporter.uuid, report.suspicion))

    def _run(self, step: Callable[[float], None]) -> None:
        """Call the table with the current time, once the process is not frozen."""
        if self.is_active and self._network.is_running(self._host):
            step(self._clock.now)
            self._drain()
        elif self.is_active:
            self._clock.at(self._host.resumes_at, self._run, step)

    def _expire(self, due: float, now: float) -> None:
        if self._timer == due:
            self._timer = inf
            self.table.detector.handle_timeout(now)

    def _drain(self) -> None:
        table = self.table
        while table.actions:
            self._perform(table.actions.popleft())
        while table.events:
            if isinstance(event := table.events.popleft(), Exited):
                self._on_exit(self._network.hosts[event.peer.uuid])
        if (due := table.detector.wake_at) < self._timer:
            self._timer = due
            self._clock.at(due, self._run, partial(self._expire, due))

    def _perform(self, action: Action) -> None:
        network = self._network
        host = self._host
        target = self._network.hosts[action.uuid]
        if isinstance(action, SendReport):
            self._on_report(action)
        elif isinstance(action, Probe):
            network.probe(host, target, action.timeout, partial(self._probed, target))
        elif isinstance(action, SendPing):
            is_delivered = network.delivers(host, target) and network.delivers(target, host)
            if is_delivered and network.is_running(target):
                self._clock.after(
                    2 * network.trip_time(), self._run, partial(self.table.heard, target.uuid, None)
                )

    def _probed(self, target: Host, found: Evidence) -> None:
        self._run(partial(self.table.detector.evidence, target.uuid, found))
