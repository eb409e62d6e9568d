"""Measures reliable multicast between the hosts of a virtual network.

The first host sends one stream to the others; some cases add packet loss.
"""

import asyncio
import subprocess
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from itertools import groupby
from pathlib import Path
from typing import Any, Self

import click

import covey
from covey.tools import children
from covey.tools.advice import one_line
from covey.tools.bench.report import Row, Summary
from covey.tools.output import write_notice
from covey.tools.signals import run_interruptible
from covey.util import timers

from .segment import NamespaceError, Segment
from .stream import PeerSpec

KIB = 1024
_CLOCK_TICKS = 100
"""Clock ticks per second of CPU time in Linux's /proc."""
PACED_RATE = 5e6
"""Rate of the paced streams, in bytes per second."""
MANY_RECEIVERS = 20
MANY_RATE = 1e6
"""A rate in bytes per second that twenty receiving processes can handle on a small machine."""
MANY_TICK = 0.01
"""Seconds between bursts for those receivers, so that they are not woken for every packet."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """One multicast case."""

    name: str
    title: str
    size: int
    """Message size in bytes."""
    loss: float = 0.0
    """Percentage of the frames to and from each receiver that are dropped."""
    rate: float = 0.0
    """Bytes per second; 0.0 for as fast as possible."""
    tick: float = 0.001
    """Seconds between bursts of a paced stream."""
    receivers: int = 1
    parity: int = 0
    metric: str = "rate"
    """The field of the result that is reported: `rate`, `median` (latency) or `repairs`."""

    @property
    def unit(self) -> str:
        """The unit of the result."""
        return {"rate": "msg/s", "median": "ms", "repairs": "%"}[self.metric]


SCENARIOS = (
    Scenario("multicast-32", "one sender, one receiver, no packet loss", 32),
    Scenario("multicast-1k", "one sender, one receiver, no packet loss", KIB),
    Scenario("multicast-64k", "one sender, one receiver, no packet loss", 64 * KIB),
    *(
        Scenario(
            f"multicast-loss-{percent}",
            f"as fast as possible, {percent}% packet loss",
            KIB,
            percent,
        )
        for percent in (1, 5, 10)
    ),
    *(
        Scenario(
            f"multicast-delay-{percent}",
            f"median latency at a steady 5 MB/s, {percent}% packet loss",
            KIB,
            percent,
            PACED_RATE,
            metric="median",
        )
        for percent in (0, 1, 5, 10)
    ),
    Scenario(
        "multicast-many",
        "repair overhead with parity; each receiver independently loses 2% of the packets",
        KIB,
        2,
        MANY_RATE,
        tick=MANY_TICK,
        receivers=MANY_RECEIVERS,
        parity=32,
        metric="repairs",
    ),
)


COVEY = ("covey", "covey-batch")
_START = """
import sys; sys.path.insert(0, sys.argv[1]); import covey; sys.path.append(sys.path.pop(0))
from covey.tools.bench.multicast import {} as peer, stream
peer.{}(stream.PeerSpec.from_json(sys.stdin.readline()))
"""
"""Imports this covey, not an installed one. Its directory then goes last, so that the interpreter uses its own zmq."""
IMPORT_CHECKS = {"libzmq": "import zmq; assert zmq.has('pgm')", "lcm": "import lcm"}
PYTHONS = (sys.executable, "/usr/bin/python3")


class PeerFailed(NamespaceError):
    """A benchmark process exited early or did not respond."""


def interpreters(wanted: tuple[str, ...]) -> dict[str, str]:
    """Return an interpreter for each implementation, omitting those that are not installed."""
    found: dict[str, str] = {}
    for implementation in wanted:
        check = IMPORT_CHECKS.get(implementation, "")
        candidates = PYTHONS if check else (sys.executable,)
        for python in candidates:
            if Path(python).exists() and _succeeds(python, check):
                found[implementation] = python
                break
    return found


def _succeeds(python: str, code: str) -> bool:
    return subprocess.run([python, "-Esc", code], capture_output=True, check=False).returncode == 0


class MeasuredPeer:
    """One process on a host; the caller of `start` must terminate it."""

    def __init__(self, process: Process, name: str) -> None:
        self.process = process
        self._name = name

    @classmethod
    async def start(cls, segment: Segment, host: int, python: str, role: str, spec: PeerSpec) -> Self:
        """Start a process with the role `receive` or `send`."""
        module = "covey_peer" if spec.implementation in COVEY else "blocking_peers"
        argv = [python, "-Esc", _START.format(module, role), str(Path(covey.__file__).parent.parent)]
        process = await asyncio.create_subprocess_exec(
            *segment.command(host, argv), stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True
        )
        children.send_line(process, spec.to_json())
        return cls(process, f"{spec.implementation} ({role})")

    def cpu_time(self) -> float:
        """Return the user and system CPU time used so far, in seconds."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        user, system = fields[11:13]
        return (int(user) + int(system)) / _CLOCK_TICKS

    async def read_json(self, key: str) -> dict[str, Any]:
        """Return the next object that it prints, which must have this key.

        Raises:
            PeerFailed: the key is missing, or the process exited.
        """
        try:
            return await children.read_json(self.process, key)
        except children.ChildFailed as failure:
            raise PeerFailed(f"{self._name}: {failure}") from None


EXTRA_COLUMNS = (("lost", "%"), ("sender", "µs/msg"), ("receiver", "µs/msg"))
"""Extra table columns: lost messages, and CPU time per message at each end."""
TIMEOUT_MARGIN = 30.0
"""Seconds beyond the measurement itself after which a run counts as hung."""


async def measure_scenario(
    segment: Segment,
    scenario: Scenario,
    pythons: Mapping[str, str],
    rounds: int,
    seconds: float,
    report: Callable[[str], None],
) -> Summary:
    """Measure one scenario, alternating between implementations; `pythons` has the interpreter for each.

    Raises:
        PeerFailed: a process died or hung.
    """
    chosen = [implementation for implementation in pythons if _supports(implementation, scenario)]
    runs: dict[str, list[dict[str, float]]] = {implementation: [] for implementation in chosen}
    await asyncio.to_thread(segment.set_loss, scenario.loss)
    for number in range(rounds):
        offset = number % len(chosen)
        for implementation in chosen[offset:] + chosen[:offset]:
            report(f"{scenario.name}: round {number + 1} of {rounds}, {implementation}")
            try:
                async with timers.timeout(TIMEOUT_MARGIN + 4 * seconds):
                    run = _Run(segment, scenario, implementation, pythons[implementation], seconds)
                    runs[implementation].append(await run.measure())
            except TimeoutError:
                raise PeerFailed(
                    f"{scenario.name} with {implementation}: timed out waiting for a result"
                ) from None
    return Summary(
        name=scenario.name,
        title=scenario.title,
        unit=scenario.unit,
        higher_is_better=scenario.metric == "rate",
        shows_bytes=scenario.metric == "rate",
        size=scenario.size,
        mixed=False,
        peers=scenario.receivers,
        peer_label="receivers",
        rounds=rounds,
        rows=tuple(
            Row(implementation, *_figures(scenario, runs[implementation])) for implementation in chosen
        ),
        extra_columns=EXTRA_COLUMNS,
    )


def _supports(implementation: str, scenario: Scenario) -> bool:
    """Whether an implementation can be measured in a scenario: only covey supports parity and many receivers."""
    if scenario.metric == "repairs":
        return implementation == "covey"
    if scenario.metric == "median":
        return implementation in ("covey", "libzmq")
    return implementation != "lcm" or not scenario.loss


def _figures(scenario: Scenario, runs: list[dict[str, float]]) -> tuple[tuple[float, ...], dict[str, float]]:
    details = {key: value for key, value in runs[-1].items() if key != scenario.metric}
    details["lost"] = max(run["lost"] for run in runs)
    details["misplaced"] = sum(run["misplaced"] for run in runs)
    return tuple(run[scenario.metric] for run in runs), details


@dataclass(frozen=True, slots=True)
class _Run:
    """One stream from the first host to the others."""

    segment: Segment
    scenario: Scenario
    implementation: str
    python: str
    seconds: float

    async def _start(self, stack: AsyncExitStack, host: int, role: str) -> MeasuredPeer:
        """Start a process, which is killed when the stack exits, and wait until it is ready."""
        scenario = self.scenario
        spec = PeerSpec(
            self.implementation,
            self.segment.address(host),
            scenario.size,
            self.seconds,
            scenario.rate,
            scenario.loss > 0,
            scenario.tick,
            scenario.parity,
        )
        peer = await MeasuredPeer.start(self.segment, host, self.python, role, spec)
        stack.push_async_callback(children.kill, peer.process)
        await peer.read_json("ready")
        return peer

    async def measure(self) -> dict[str, float]:
        """Run the sender and receivers, and return the results."""
        if self.scenario.metric != "repairs":
            return (await self._stream(1))[0]
        _, single = await self._stream(1)
        result, costs = await self._stream(self.scenario.receivers)
        return {**result, **costs, "growth": costs["cost"] / single["cost"]}

    async def _stream(self, receivers: int) -> tuple[dict[str, float], dict[str, float]]:
        """Return the receivers' results (the worst of each) and the sender's costs."""
        async with AsyncExitStack() as stack:
            sinks = [await self._start(stack, host, "receive") for host in range(2, 2 + receivers)]
            source = await self._start(stack, 1, "send")
            started = [await asyncio.to_thread(process.cpu_time) for process in (source, sinks[0])]
            children.send_line(source.process, "go")
            reports_costs = self.implementation in COVEY
            before = await source.read_json("cpu") if reports_costs else {}
            results = [(await sink.read_json("result"))["result"] for sink in sinks]
            # A receiver reports its own CPU time, because it may exit after printing its result.
            ended = await asyncio.to_thread(source.cpu_time), results[0].pop("cpu_time")
            costs: dict[str, float] = {}
            if reports_costs and self.scenario.rate:
                children.send_line(source.process, "report")
                costs = _costs(before, await source.read_json("cpu"))
            messages = max(results[0].pop("total"), 1.0)
            cpu_per_message = {
                role: (after - before) / messages * 1e6
                for role, before, after in zip(("sender", "receiver"), started, ended, strict=True)
            }
            return {**_worst(results), **cpu_per_message}, costs


def _worst(results: list[dict[str, float]]) -> dict[str, float]:
    worst = dict(results[0])
    for result in results[1:]:
        for key in ("lost", "misplaced", "median", "p99"):
            if key in worst:
                worst[key] = max(worst[key], result[key])
        worst["rate"] = min(worst["rate"], result["rate"])
    return worst


def _costs(before: dict[str, float], after: dict[str, float]) -> dict[str, float]:
    """Return the sender's CPU time in milliseconds per MB, and the repairs as a percentage of the data."""
    size = after["octets"] - before["octets"]
    return {
        "cost": (after["cpu"] - before["cpu"]) / size * 1e9,
        "repairs": (after["repair_octets"] - before["repair_octets"]) / size * 100,
        "naks": after["naks"] - before["naks"],
    }


IMPLEMENTATIONS = ("covey", "covey-batch", "libzmq", "lcm")
NAMES = ("multicast", *(scenario.name for scenario in SCENARIOS))
"""`multicast` selects all the others."""
MISSING = {
    "libzmq": "skipping libzmq: found no pyzmq with OpenPGM support (`apt install python3-zmq`)",
    "lcm": "skipping LCM: it is not installed (`pip install lcm`)",
}
FAILED = 2
"""Exit status if a case gave no result."""
INTERRUPTED = 128
"""Exit statuses above this indicate a signal."""


def run_multicast(
    names: Sequence[str],
    only: Sequence[str],
    rounds: int,
    seconds: float,
    report: Callable[[str], None],
    show: Callable[[Summary], None],
) -> int:
    """Measure these cases and return the exit status.

    Args:
        only: implementations to measure; empty for all that are installed.

    Raises:
        NamespaceError: this machine cannot create the network.
    """
    chosen = [scenario for scenario in SCENARIOS if "multicast" in names or scenario.name in names]
    wanted = tuple(implementation for implementation in IMPLEMENTATIONS if not only or implementation in only)
    pythons = interpreters(wanted)
    for implementation in wanted:
        if implementation not in pythons:
            write_notice(MISSING[implementation])
    if not pythons:
        raise click.UsageError("nothing to measure")
    if "covey" in pythons and find_spec("numpy") is None:
        write_notice("multicast is slower without numpy (`pip install numpy`)")

    async def measure(segment: Segment, scenarios: Iterable[Scenario]) -> int:
        status = 0
        for scenario in scenarios:
            if not any(_supports(implementation, scenario) for implementation in pythons):
                write_notice(f"skipping {scenario.name}: none of the chosen implementations supports it")
                continue
            try:
                show(await measure_scenario(segment, scenario, pythons, rounds, seconds, report))
            except PeerFailed as failure:  # Continue with the other cases.
                write_notice(one_line(failure))
                status = FAILED
        return status

    status = 0
    # Create no more hosts than necessary, because the bridge copies every packet to each.
    for receivers, scenarios in groupby(chosen, lambda scenario: scenario.receivers):
        with Segment(1 + receivers) as segment:
            status = max(status, run_interruptible(partial(measure, segment, scenarios)))
        if status >= INTERRUPTED:
            break
    return status
