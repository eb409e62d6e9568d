"""The scenarios. Each begins and ends with a complete cluster, and yields rows of the result table."""

import argparse
import asyncio
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from math import inf
from pathlib import Path
from statistics import mean, median

from benchmarks.mesh_start import cpu_seconds

from .members import Cluster, Member
from .network import Network, Traffic

Rows = Iterator[tuple[str, float]]
_RECOVERY = 3.0
"""Seconds after a disturbance in which false failures still count towards it."""


class Scenarios:
    """Runs scenarios on one cluster. The first hosts are the seeds."""

    def __init__(self, cluster: Cluster, network: Network, arguments: argparse.Namespace) -> None:
        self._cluster = cluster
        self._network = network
        self._arguments = arguments
        self._seeds = network.hosts[: arguments.seeds]
        self._random = random.Random(arguments.random_seed)

    def start(self) -> Rows:
        """Start all nodes at once."""
        yield "all nodes start, s", self._time(lambda: self._cluster.start(self._network.hosts))

    def rest(self) -> Rows:
        """Measure the cost of an idle node."""
        members, seconds = list(self._cluster.members.values()), self._arguments.rest
        cpu, before = [cpu_seconds(member.process.pid) for member in members], self._network.traffic()
        self._cluster.sleep(seconds)
        used = [cpu_seconds(member.process.pid) - former for member, former in zip(members, cpu, strict=True)]
        rates = {
            host: Traffic(*((now - then) / seconds for now, then in zip(after, before[host], strict=True)))
            for host, after in self._network.traffic().items()
        }
        others = [rate for host, rate in rates.items() if host not in self._seeds]
        yield "at rest: packets sent/s", mean(rate.packets_sent for rate in others)
        yield "at rest: packets received/s", mean(rate.packets_received for rate in others)
        yield "at rest: CPU time, ms/s", 1000 * mean(used) / seconds
        busiest = max(rates[seed].bytes_sent + rates[seed].bytes_received for seed in self._seeds)
        yield "at rest: traffic of a seed, kB/s", busiest / 1000
        sample = next(member for member in members if member.host is self._cluster.sample)
        yield "at rest: resident memory, MB", _resident_bytes(sample.process.pid) / 1e6

    def tag(self) -> Rows:
        """Change a tag (Serf) or join a group (covey)."""
        members = self._cluster.members.values()

        def change(member: Member) -> float:
            started = time.monotonic()
            self._cluster.program.change_tag(member.process, member.host)
            others = [other for other in members if other is not member]
            return (
                self._cluster.wait_until(lambda: all(member.name in one.updated for one in others)) - started
            )

        yield "a tag changes, s", median(map(change, self._pick(self._arguments.rounds)))

    def kill(self) -> Rows:
        """Kill a node with SIGKILL, and start a new one."""
        times = [self._replace(self._pick(1), signal.SIGKILL) for _ in self._rounds()]
        yield "kill -9, s", median(detected for detected, _ in times)
        yield "a node joins, s", median(joined for _, joined in times)

    def cable(self) -> Rows:
        """Pull a node's cable."""
        yield "pulled cable, s", median(self._pull_cable() for _ in self._rounds())

    def split(self) -> Rows:
        """Split the network into halves, the first of which has the seeds."""
        side = self._network.hosts[len(self._network.hosts) // 2 :]
        members = list(self._cluster.members.values())
        for number, member in enumerate(members, 1):
            # Members behind NAT cannot reach each other without a seed.
            member.side = (member.host in side) * (number if self._arguments.network == "nat" else 1)
        self._network.split(side)
        self._cluster.sleep(self._arguments.split)
        self._network.heal()
        healed = time.monotonic()
        names = set(self._cluster.members)
        whole = self._cluster.wait_until(lambda: all(one.peers | {one.name} == names for one in members))
        self._cluster.sleep(_RECOVERY)
        for member in members:
            member.side = 0
        yield f"whole after a split of {self._arguments.split:g} s, s", whole - healed

    def restart(self) -> Rows:
        """Restart all nodes gracefully, a tenth at a time, the seeds last."""
        members = sorted(self._cluster.members.values(), key=lambda member: member.host in self._seeds)
        size = max(1, len(members) // 10)
        batches = [members[at : at + size] for at in range(0, len(members), size)]
        yield "rolling restart, s", sum(sum(self._replace(batch, signal.SIGINT)) for batch in batches)

    def third(self) -> Rows:
        """Pull the cables of a third of the nodes at once."""
        yield "a third fails at once, s", self._pull_cable(len(self._cluster.members) // 3)

    def churn(self) -> Rows:
        """Kill, stop, suspend and disconnect random nodes, and lose 30% of their packets."""
        faults: dict[str, Callable[[], object]] = {
            "kill": lambda: self._replace(self._pick(1), signal.SIGKILL),
            "leave": lambda: self._replace(self._pick(1), signal.SIGINT),
            "cable": self._pull_cable,
            "suspend": self._suspend,
            "outage": self._interrupt,
            "loss": self._lose_packets,
        }
        end, count, recovered = time.monotonic() + 60 * self._arguments.minutes, 0, 0.0
        while time.monotonic() < end and recovered < inf:
            name = self._random.choice(list(faults))
            known = len(self._cluster.false_failures)
            faults[name]()
            self._cluster.sleep(_RECOVERY)
            recovered = self._cluster.wait_until(self._cluster.has_converged)
            count += 1
            print(f"  {name}: {len(self._cluster.false_failures) - known} false failures", file=sys.stderr)
        yield "churn: faults survived", count if recovered < inf else inf

    def _pick(self, count: int) -> list[Member]:
        """Return random members other than seeds and the sample."""
        spared = [*self._seeds, self._cluster.sample]
        members = [member for member in self._cluster.members.values() if member.host not in spared]
        return self._random.sample(members, min(count, len(members)))

    def _time(self, action: Callable[[], None]) -> float:
        """Return the seconds from an action until all members know its outcome."""
        started = time.monotonic()
        action()
        return self._cluster.wait_until(self._cluster.has_converged) - started

    def _rounds(self) -> Iterator[int]:
        """Pause before each round. Otherwise the time of the last join would decide the phase of the pings."""
        for number in range(self._arguments.rounds):
            self._cluster.sleep(1 + random.random())
            yield number

    def _replace(self, members: Sequence[Member], number: signal.Signals) -> tuple[float, float]:
        """End nodes and start new ones on their hosts; return the time that each of the two steps took."""
        detected = self._time(lambda: self._cluster.stop(members, number))
        self._cluster.wait_until(self._cluster.have_stopped_nodes_exited)
        return detected, self._time(lambda: self._cluster.start(member.host for member in members))

    def _pull_cable(self, count: int = 1) -> float:
        """Disconnect hosts until all know, then replace their nodes; return the time until all knew."""
        members = self._pick(count)
        hosts = [member.host for member in members]

        def pull() -> None:
            self._network.split(hosts)
            self._cluster.stop(members, signal.SIGKILL)

        detected = self._time(pull)
        self._network.heal()
        self._time(lambda: self._cluster.start(hosts))
        return detected

    def _suspend(self) -> None:
        (member,) = self._pick(1)
        member.process.send_signal(signal.SIGSTOP)
        self._cluster.sleep(10.0)
        member.process.send_signal(signal.SIGCONT)

    def _interrupt(self) -> None:
        asyncio.run(self._pick(1)[0].host.interrupt(2.0))

    def _lose_packets(self) -> None:
        hosts = [member.host for member in self._pick(self._random.choice((1, len(self._cluster.members))))]
        for host in hosts:
            host.drop(30, direction="received")
        self._cluster.sleep(15.0)
        for host in hosts:
            host.heal()


def _resident_bytes(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) * 1024
