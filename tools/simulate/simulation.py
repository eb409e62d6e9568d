"""Runs a scenario as a discrete-event simulation of the nodes and the network."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import inf
from uuid import UUID

from covey.discovery.beacon.pace import BeaconSettings
from covey.discovery.beacon.routes import Mode
from covey.discovery.sighting import Place, new_uuid
from covey.mesh.events import Entered, Evasive, Event, Exited
from covey.mesh.peers.actions import Evidence

from .nodes import BUFFER, Crowd, NetworkTraffic, SimulatedListener, Speaker
from .scenario import Outcome, Scenario, SimulatedTraffic, Waiting

_UDP_PORT = 40000


class Schedule:
    """An event queue that runs callbacks in time order, and in FIFO order for equal times."""

    def __init__(self) -> None:
        self.now = 0.0
        self._sequence = count()
        self._planned: list[tuple[float, int, Callable[[], None]]] = []

    def at(self, time: float, call: Callable[[], None]) -> None:
        """Schedule a callback."""
        heappush(self._planned, (max(time, self.now), next(self._sequence), call))

    def run(self, until: float) -> None:
        """Run all callbacks that are due by `until`."""
        while self._planned and self._planned[0][0] <= until:
            self.now, _, call = heappop(self._planned)
            call()
        self.now = until


class SimulatedNode:
    """The simulator's state for one node.

    Attributes:
        listener: its engines, if it is fully simulated.
        side: its side of the partition, 0 or 1.
        died_at: when it was killed or left; infinite while it is alive.
        resumes_at: when it resumes, if it is frozen.
        planned: when its next timeout is scheduled.
        waiting: datagrams that arrived while it was frozen.
    """

    def __init__(self, uuid: UUID, number: int, side: int, engines: SimulatedListener | Speaker) -> None:
        self.uuid = uuid
        self.engines = engines
        self.listener = engines if isinstance(engines, SimulatedListener) else None
        self.side = side
        host = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        self.place = Place(host, _UDP_PORT, "eth0", 2)
        self.died_at = inf
        self.resumes_at = 0.0
        self.planned = inf
        self.waiting: list[tuple[bytes, Place, Mode]] = []

    @property
    def is_alive(self) -> bool:
        """Whether it has neither been killed nor left."""
        return self.died_at == inf


_START_WINDOW = 0.1
"""Seconds within which all nodes start."""
_MIN_LATENCY, _MAX_LATENCY = 0.000_05, 0.001
"""Range of datagram latency, in seconds."""
_HEADER_SIZE = 42
"""Bytes of Ethernet, IPv4 and UDP headers per beacon."""
_FREEZE_TIME = 10.0
_GRACE = 4.0
"""Seconds after a partition heals in which it may still cause nodes to be declared dead."""
_VERDICTS = frozenset({"expired", "link lost"})
_BEACON_SIZE = 22
_PROBE_ATTEMPTS = 5
"""Connection attempts per probe, spread over its timeout."""


def simulate(scenario: Scenario, settings: BeaconSettings | None = None) -> Outcome:
    """Return the outcome of a scenario, which depends only on its seed."""
    return _Simulation(scenario, settings or BeaconSettings()).run()


class _Simulation:
    """The state of one simulation run."""

    def __init__(self, scenario: Scenario, settings: BeaconSettings) -> None:
        self._scenario = scenario
        self._settings = settings
        self._random = random.Random(scenario.seed)
        self._schedule = Schedule()
        self._counters = SimulatedTraffic()
        self._crowds = Crowd(settings), Crowd(settings)
        self._members: dict[UUID, SimulatedNode] = {}
        self._at: dict[str, SimulatedNode] = {}
        self._living: list[SimulatedNode] = []
        self._listeners: dict[UUID, SimulatedNode] = {}
        self._numbers = 0
        self._is_cut = False
        self._cut_at = inf
        self._healed_at = -inf

    def run(self) -> Outcome:
        scenario, schedule = self._scenario, self._schedule
        for number in range(scenario.nodes):
            member = self._make(number % 2, is_full=number < scenario.watched)
            schedule.at(self._random.uniform(0, _START_WINDOW), partial(self._start, member))
        for listener in self._listeners:
            others = (uuid for uuid in self._members if uuid != listener)
            self._counters.started.add(listener, others, 0.0)
        self._plan_churn(scenario.calm)
        if scenario.partition:
            schedule.at(scenario.partition_at, self._cut)
            schedule.at(scenario.partition_at + scenario.partition, self._heal)
        crowded = min(scenario.nodes / self._settings.segment_rate, self._settings.longest_interval)
        end = scenario.ends(max(crowded, self._settings.interval))
        schedule.run(end)
        self._compare_views()
        return self._counters.outcome(scenario.nodes, scenario.watched, scenario.calm, end)

    # -- nodes

    def _make(self, side: int, *, is_full: bool) -> SimulatedNode:
        self._numbers += 1
        draw = self._random.randbytes
        uuid = new_uuid(draw)
        engines: SimulatedListener | Speaker
        if is_full:
            engines = SimulatedListener(
                uuid, self._settings, draw, partial(self._on_event, uuid), partial(self._probe_soon, uuid)
            )
        else:
            engines = Speaker(uuid, self._settings, self._crowds[side], draw, self._random.random)
        member = SimulatedNode(uuid, self._numbers, side, engines)
        self._members[uuid] = self._at[member.place.host] = member
        self._living.append(member)
        if is_full:
            self._listeners[uuid] = member
        return member

    def _start(self, member: SimulatedNode) -> None:
        if member.is_alive:
            self._send(member, member.engines.start(self._schedule.now))
            self._plan(member)

    def _plan(self, member: SimulatedNode) -> None:
        due = member.engines.next_timeout()
        if due < member.planned and member.is_alive:
            member.planned = due
            self._schedule.at(due, partial(self._due, member, due))

    def _due(self, member: SimulatedNode, planned: float) -> None:
        if member.planned != planned or not member.is_alive:
            return
        member.planned = inf
        if member.resumes_at <= self._schedule.now:
            if member.engines.next_timeout() <= self._schedule.now:
                self._send(member, member.engines.handle_timeout(self._schedule.now))
            self._plan(member)

    # -- the network

    def _send(self, member: SimulatedNode, traffic: NetworkTraffic) -> None:
        second, counters = int(self._schedule.now), self._counters
        for mode, datagram in traffic.shouted:
            counters.beacons[second] += 1
            counters.octets[second] += len(datagram) + _HEADER_SIZE
            self._schedule.at(self._arrival(), partial(self._deliver, member, datagram, mode))
        if member.listener is not None:
            counters.answers[second] += len(traffic.answers)
        for place, datagram in traffic.answers:
            target = self._at[place.host]
            self._schedule.at(
                self._arrival(), partial(self._deliver_to, target, datagram, member, Mode.BROADCAST)
            )

    def _arrival(self) -> float:
        return self._schedule.now + self._random.uniform(_MIN_LATENCY, _MAX_LATENCY)

    def _reaches(self, one: SimulatedNode, other: SimulatedNode) -> bool:
        return not self._is_cut or one.side == other.side

    def _deliver(self, sender: SimulatedNode, datagram: bytes, mode: Mode) -> None:
        self._update_crowds(sender, is_goodbye=len(datagram) == _BEACON_SIZE and datagram.endswith(b"\0\0"))
        receivers = self._listeners if sender.listener is None else self._everybody()
        for member in list(receivers.values()):
            self._deliver_to(member, datagram, sender, mode)

    def _everybody(self) -> dict[UUID, SimulatedNode]:
        return {member.uuid: member for member in self._living}

    def _update_crowds(self, sender: SimulatedNode, *, is_goodbye: bool) -> None:
        for side, crowd in enumerate(self._crowds):
            if self._is_cut and side != sender.side:
                continue
            if is_goodbye:
                crowd.hear_goodbye(sender.uuid)
            else:
                crowd.hear(sender.uuid, self._schedule.now)

    def _deliver_to(self, member: SimulatedNode, datagram: bytes, sender: SimulatedNode, mode: Mode) -> None:
        """Deliver a datagram to one node, unless it is lost."""
        loss, now = self._scenario.loss, self._schedule.now
        if member is sender or not member.is_alive or not self._reaches(sender, member):
            return
        if loss and self._random.random() < loss:
            return
        if member.resumes_at > now:
            if len(member.waiting) < BUFFER:
                member.waiting.append((datagram, sender.place, mode))
            return
        self._send(member, member.engines.receive(datagram, sender.place, now, mode))
        self._plan(member)

    # -- what fully simulated nodes detect

    def _probe_soon(self, uuid: UUID, at: UUID, timeout: float) -> None:
        """Probe a node's TCP port."""
        observer, target = self._members[uuid], self._members[at]
        found, after = self._probe(observer, target, timeout)
        self._schedule.at(self._schedule.now + after, partial(self._report, observer, at, found))

    def _probe(
        self, observer: SimulatedNode, target: SimulatedNode, timeout: float
    ) -> tuple[Evidence, float]:
        """Return the result of connecting to a node, and how long it takes."""
        if not self._reaches(observer, target):
            return Evidence.SILENT, timeout
        for attempt in range(_PROBE_ATTEMPTS):
            after = attempt * timeout / _PROBE_ATTEMPTS + _MAX_LATENCY
            if self._random.random() < (1 - self._scenario.loss) ** 2:
                if not target.is_alive:
                    return Evidence.REFUSED, after
                is_healthy = target.resumes_at <= self._schedule.now
                return (Evidence.GREETS, after) if is_healthy else (Evidence.ACCEPTS, timeout)
        return Evidence.SILENT, timeout

    def _report(self, observer: SimulatedNode, uuid: UUID, found: Evidence) -> None:
        if observer.is_alive and observer.listener is not None:
            self._send(observer, observer.listener.evidence(uuid, found, self._schedule.now))
            self._plan(observer)

    def _on_event(self, uuid: UUID, event: Event) -> None:
        """Count an event that a node reports."""
        observer, now = self._members[uuid], self._schedule.now
        if isinstance(event, Entered):
            self._counters.started.heard(uuid, event.peer.uuid, now)
            self._counters.healed.heard(uuid, event.peer.uuid, now)
            return
        if not isinstance(event, Evasive | Exited):
            return
        target = self._members[event.peer.uuid]
        is_healthy = target.is_alive and target.resumes_at <= now
        is_reachable = self._reaches(observer, target) and now > self._healed_at + _GRACE
        if isinstance(event, Evasive):
            self._counters.others["suspicions"] += is_healthy and is_reachable
        elif event.reason in _VERDICTS:
            if target.is_alive and is_reachable:
                self._counters.others["false_verdicts"] += 1
                return
            self._counters.others["verdicts"] += 1
            if not target.is_alive and not self._were_apart(observer, target):
                self._counters.detected.append(now - target.died_at)

    def _were_apart(self, one: SimulatedNode, other: SimulatedNode) -> bool:
        """Whether a partition has separated two nodes since shortly before one of them died."""
        if one.side == other.side or self._schedule.now < self._cut_at:
            return False
        return self._is_cut or other.died_at < self._healed_at + _GRACE

    # -- churn and partitions

    def _plan_churn(self, time: float) -> None:
        rate = self._scenario.churn * self._scenario.nodes / 60
        if rate and (time := time + self._random.expovariate(rate)) < self._scenario.churn_ends:
            self._schedule.at(time, partial(self._disturb, time))

    def _disturb(self, time: float) -> None:
        self._plan_churn(time)
        at = self._random.randrange(len(self._living))
        member = self._living[at]
        if member.resumes_at > time:
            return
        event = self._random.choice(("kill", "leave", "stop"))
        if event == "stop":
            member.resumes_at = time + _FREEZE_TIME
            self._schedule.at(member.resumes_at, partial(self._resume, member))
            return
        if event == "leave":
            self._send(member, member.engines.leave())
        self._living[at] = self._living[-1]
        self._living.pop()
        member.engines.leave()
        member.died_at = time
        self._listeners.pop(member.uuid, None)
        self._counters.started.died(member.uuid, time)
        self._counters.healed.died(member.uuid, time)
        newcomer = self._make(member.side, is_full=member.listener is not None)
        self._schedule.at(time + self._random.random(), partial(self._start, newcomer))

    def _resume(self, member: SimulatedNode) -> None:
        if not member.is_alive:
            return
        waiting, member.waiting = member.waiting, []
        for datagram, place, mode in waiting:
            self._send(member, member.engines.receive(datagram, place, self._schedule.now, mode))
        self._send(member, member.engines.handle_timeout(self._schedule.now))
        self._plan(member)

    def _cut(self) -> None:
        self._is_cut = True
        self._cut_at = self._schedule.now

    def _heal(self) -> None:
        self._is_cut = False
        self._healed_at = self._schedule.now
        self._counters.healed = healed = Waiting(self._schedule.now)
        for uuid, member in self._listeners.items():
            assert member.listener is not None
            unknown = (
                one.uuid for one in self._living if one.uuid not in member.listener.view and one is not member
            )
            healed.add(uuid, unknown, self._schedule.now)

    def _compare_views(self) -> None:
        living = {member.uuid for member in self._living}
        for uuid, member in self._listeners.items():
            assert member.listener is not None
            view = member.listener.view
            self._counters.others["missing"] += len(living - view - {uuid})
            self._counters.others["ghosts"] += len(view - living)
            self._counters.others["overrun"] += member.listener.overrun
