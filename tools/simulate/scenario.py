"""Scenarios, counters and results of simulations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from math import inf
from statistics import median
from uuid import UUID

from covey.values import Value

_PROBE_GRACE = 30.0
"""Seconds allowed for outstanding probes to finish."""


class Scenario(Value):
    """One network and what happens on it. All times are seconds of simulated time.

    All nodes start at once. After `calm`, churn begins: nodes are killed, leave, freeze and join. Midway
    through, the network is temporarily partitioned into two halves. A quiet period at the end lets all views
    converge.
    """

    nodes: int
    busy: float = 180.0
    """Duration of the churn phase."""
    calm: float = 60.0
    """Time before churn begins."""
    loss: float = 0.0
    """Fraction of datagrams that each receiver loses, from 0 to 1."""
    churn: float = 0.1
    """Fraction of the nodes that are killed, leave or freeze each minute; they are replaced."""
    partition: float = 30.0
    """Duration of the partition; 0 for none."""
    listeners: int = 0
    """Number of fully simulated nodes, 0 for automatic; the others share one view for each half."""
    seed: int = 1

    @property
    def watched(self) -> int:
        """Number of fully simulated nodes."""
        chosen = self.listeners or max(8, 2000 // self.nodes)
        return min(self.nodes, chosen)

    @property
    def partition_at(self) -> float:
        """When the partition begins."""
        return self.calm + (self.busy - self.partition) / 2

    @property
    def churn_ends(self) -> float:
        """When nodes stop joining and leaving."""
        return self.calm + self.busy

    def ends(self, interval: float) -> float:
        """Return the end time, given the maximum beacon interval."""
        return self.churn_ends + _PROBE_GRACE + 3 * interval


class Outcome(Value):
    """The results of a scenario. Times are seconds, infinite for never. A listener is a fully simulated node."""

    nodes: int
    known_99: float
    """Time until the median listener knew 99% of the other nodes."""
    known_all: float
    """Time until the slowest listener knew all other nodes."""
    beacons_peak: int
    """Datagrams in the busiest second, on the whole network."""
    beacons_steady: float
    """Datagrams per second before churn begins."""
    octets_steady: float
    """Bytes per second, including all headers."""
    answers_start: float
    """Unicast datagrams that each node sends before churn begins."""
    answers_busy: float
    """Unicast datagrams per node per second from then on."""
    detected_median: float
    """Time from a kill until a listener detected it."""
    detected_worst: float
    healed: float
    """Time from the end of the partition until the slowest listener knew all nodes again; 0 without one."""
    verdicts: int
    """Correct detections of nodes that were killed or cut off."""
    suspicions: int
    """Suspicions of nodes that were alive and reachable; each costs a probe."""
    false_verdicts: int
    """False positives: nodes declared dead although they were reachable and alive, or only frozen."""
    missing: int
    """Live nodes missing from listeners' peer tables at the end."""
    ghosts: int
    """Dead nodes still in listeners' peer tables at the end."""
    overrun: int
    """Datagrams dropped because a receive buffer was full."""


class Waiting:
    """Tracks convergence: the nodes that each listener has yet to discover."""

    def __init__(self, since: float) -> None:
        self._since = since
        self._awaited: dict[UUID, set[UUID]] = {}
        self._sizes: dict[UUID, int] = {}
        self._all: list[float] = []
        self._most: dict[UUID, float] = {}

    def add(self, listener: UUID, awaited: Iterable[UUID], now: float) -> None:
        """Add nodes that a listener has to find."""
        missing = set(awaited)
        self._awaited[listener] = missing
        self._sizes[listener] = len(missing)
        self._check(listener, now)

    def heard(self, listener: UUID, uuid: UUID, now: float) -> None:
        """Note that a listener found a node."""
        missing = self._awaited.get(listener)
        if missing and uuid in missing:
            missing.discard(uuid)
            self._check(listener, now)

    def died(self, uuid: UUID, now: float) -> None:
        """Remove a dead node, both as a listener and as a node to be discovered."""
        self._awaited.pop(uuid, None)
        for listener in list(self._awaited):
            self.heard(listener, uuid, now)

    def _check(self, listener: UUID, now: float) -> None:
        missing = self._awaited[listener]
        if len(missing) <= self._sizes[listener] // 100:
            self._most.setdefault(listener, now - self._since)
        if not missing:
            del self._awaited[listener]
            self._all.append(now - self._since)

    @property
    def most(self) -> float:
        """Time until the median listener had found 99 %."""
        times = [*self._most.values(), *(inf for each in self._awaited if each not in self._most)]
        return median(times) if times else 0.0

    @property
    def complete(self) -> float:
        """Time until the last listener had found all."""
        return inf if self._awaited else max(self._all, default=0.0)


class SimulatedTraffic:
    """Counters of one run."""

    def __init__(self) -> None:
        self.started = Waiting(0.0)
        self.healed = Waiting(0.0)
        self.beacons: Counter[int] = Counter()
        """Broadcast and multicast datagrams in each second."""
        self.answers: Counter[int] = Counter()
        """Unicast datagrams from listeners in each second."""
        self.octets: Counter[int] = Counter()
        self.detected: list[float] = []
        self.others: Counter[str] = Counter(
            verdicts=0, suspicions=0, false_verdicts=0, missing=0, ghosts=0, overrun=0
        )
        """Counters, keyed by their field names in `Outcome`."""

    def outcome(self, nodes: int, watched: int, calm: float, end: float) -> Outcome:
        """Return the results; the steady state is `calm` without its first quarter."""
        steady = range(int(calm / 4), int(calm))
        early = sum(number for second, number in self.answers.items() if second < calm)
        late = sum(self.answers.values()) - early
        return Outcome(
            nodes=nodes,
            known_99=self.started.most,
            known_all=self.started.complete,
            beacons_peak=max(self.beacons.values(), default=0),
            beacons_steady=sum(self.beacons[each] for each in steady) / len(steady),
            octets_steady=sum(self.octets[each] for each in steady) / len(steady),
            answers_start=early / watched,
            answers_busy=late / watched / max(1.0, end - calm),
            detected_median=median(self.detected) if self.detected else inf,
            detected_worst=max(self.detected, default=inf),
            healed=self.healed.complete,
            **self.others,
        )
