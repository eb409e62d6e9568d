"""Runs a scenario on a simulated cluster, and evaluates what its nodes report."""

from collections import Counter
from math import inf
from random import Random
from statistics import median

from covey.discovery.beacon.pace import BeaconSettings
from covey.mesh.events import Entered, Evasive, Event, Exited

from .cluster import Cluster
from .network import Host
from .scenario import Convergence, Outcome, Scenario

_START_WINDOW = 0.1
"""Seconds within which all nodes start."""
_FREEZE_TIME = 10.0
_GRACE = 4.0
"""Seconds after a partition heals in which it may still cause nodes to be declared dead."""


def simulate(scenario: Scenario, settings: BeaconSettings | None = None) -> Outcome:
    """Return the outcome of a scenario, which depends only on its seed."""
    return _Simulation(scenario, settings or BeaconSettings()).run()


class _Simulation:
    """The state of one simulation run."""

    def __init__(self, scenario: Scenario, settings: BeaconSettings) -> None:
        self._scenario = scenario
        self._cluster = Cluster(scenario.seed, settings, self._handle_event, is_routed=scenario.routed)
        self._network = self._cluster.network
        self._network.loss = scenario.loss
        self._network.latency = scenario.latency
        self._schedule = self._cluster.schedule
        # Faults have their own generator, so that a change in the traffic does not change the scenario.
        self._random = Random(f"faults {scenario.seed}")
        self._started = Convergence(0.0)
        self._healed = Convergence(0.0)
        self._detected: list[float] = []
        self._counts: Counter[str] = Counter()
        self._partitioned_at = inf
        self._healed_at = -inf

    def run(self) -> Outcome:
        scenario = self._scenario
        for number in range(scenario.nodes):
            delay = self._random.uniform(0, _START_WINDOW)
            self._cluster.add(delay, number % 2, is_full=number < scenario.full_nodes)
        for host in self._cluster.nodes:
            self._started.add(host.uuid, self._network.hosts.keys() - {host.uuid}, 0.0)
        self._plan_churn(scenario.calm)
        if scenario.partition:
            self._schedule.at(scenario.partition_at, self._partition)
        self._schedule.run(scenario.ends)
        return self._outcome()

    # -- faults

    def _plan_churn(self, time: float) -> None:
        rate = self._scenario.churn * self._scenario.nodes / 60
        if not rate:
            return
        time += self._random.expovariate(rate)
        if time < self._scenario.churn_ends:
            self._schedule.at(time, self._inject_fault)

    def _inject_fault(self) -> None:
        now = self._schedule.now
        self._plan_churn(now)
        running = [host for host in self._network.living if host.resumes_at <= now]
        if not running:
            return
        host = self._random.choice(running)
        fault = self._random.choice(("kill", "leave", "freeze"))
        if fault == "freeze":
            self._cluster.freeze(host, _FREEZE_TIME)
            self._healed.died(host.uuid, now)
            return
        if fault == "leave":
            self._cluster.leave(host)
        else:
            self._cluster.kill(host, vanish=self._scenario.vanish)
        self._started.died(host.uuid, now)
        self._healed.died(host.uuid, now)
        self._cluster.add(self._random.random(), host.side, is_full=host.is_full)

    def _partition(self) -> None:
        self._partitioned_at = self._schedule.now
        self._cluster.partition(self._scenario.partition)
        self._schedule.after(self._scenario.partition, self._await_healing)

    def _await_healing(self) -> None:
        now = self._schedule.now
        self._healed_at = now
        self._healed = Convergence(now)
        # Frozen nodes cannot take part; `Outcome.missing` shows whether they caught up.
        living = {host.uuid for host in self._network.living if self._network.is_running(host)}
        for host in filter(self._network.is_running, self._network.full):
            known = self._cluster.nodes[host].table.records.keys()
            self._healed.add(host.uuid, living - known - {host.uuid}, now)

    # -- results

    def _handle_event(self, observer: Host, event: Event) -> None:
        now = self._schedule.now
        if isinstance(event, Entered):
            self._started.found(observer.uuid, event.peer.uuid, now)
            self._healed.found(observer.uuid, event.peer.uuid, now)
        elif isinstance(event, Evasive):
            host = self._network.hosts[event.peer.uuid]
            is_healthy = host.is_alive and host.resumes_at < now - 1
            if is_healthy and not self._were_partitioned(observer, host, now):
                self._counts["suspicions"] += 1
        elif isinstance(event, Exited) and event.reason != "goodbye":
            self._classify_verdict(observer, self._network.hosts[event.peer.uuid], now)

    def _classify_verdict(self, observer: Host, host: Host, now: float) -> None:
        were_apart = self._were_partitioned(observer, host, min(now, host.died_at))
        self._counts["false_verdicts" if host.is_alive and not were_apart else "verdicts"] += 1
        if not host.is_alive and not were_apart and host not in self._cluster.departed:
            # A frozen observer cannot know anything before it resumes.
            self._detected.append(now - max(host.died_at, observer.resumes_at))

    def _were_partitioned(self, one: Host, other: Host, since: float) -> bool:
        """Whether the partition has separated two hosts at some time from just before `since` until now."""
        if one.side == other.side or self._schedule.now < self._partitioned_at:
            return False
        return self._network.is_partitioned or since < self._healed_at + _GRACE

    def _outcome(self) -> Outcome:
        scenario = self._scenario
        network = self._network
        detected = sorted(self._detected)
        steady = range(int(scenario.calm / 2), max(1, int(scenario.calm)))
        early = sum(number for second, number in network.unicasts.items() if second < scenario.calm)
        late = network.unicasts.total() - early
        living = {host.uuid for host in network.living}
        views = {host: self._cluster.nodes[host].table.records.keys() for host in network.full}
        return Outcome(
            nodes=scenario.nodes,
            known_99=self._started.most,
            known_all=self._started.complete,
            beacons_peak=max(network.broadcasts.values(), default=0),
            beacons_steady=sum(network.broadcasts[second] for second in steady) / len(steady),
            octets_steady=sum(network.broadcast_bytes[second] for second in steady) / len(steady),
            sent_steady=sum(network.sent[second] for second in steady) / len(steady) / scenario.full_nodes,
            answers_start=early / scenario.full_nodes,
            answers_busy=late / scenario.full_nodes / (scenario.ends - scenario.calm),
            detected_median=median(detected) if detected else inf,
            detected_99=detected[len(detected) * 99 // 100] if detected else inf,
            detected_worst=max(detected, default=inf),
            healed=self._healed.complete,
            verdicts=self._counts["verdicts"],
            suspicions=self._counts["suspicions"],
            false_verdicts=self._counts["false_verdicts"],
            missing=sum(len(living - view - {host.uuid}) for host, view in views.items()),
            ghosts=sum(len(view - living) for view in views.values()),
            overrun=sum(host.overrun for host in network.full),
        )
