"""Measures how long nodes that start together take to discover each other, compared with zeromq-pyre and zenoh.

    python -m benchmarks.mesh_start [--nodes 2 10 40] [--rounds 5] [--hosts 4] [--after-imports] [--json]

zenoh is included if `eclipse-zenoh` is installed. It has no event for new nodes, so the benchmark polls its
session's connections 200 times a second.

The nodes are processes, distributed over the hosts of the test LAN. Rounds alternate between the kinds of node, in a
rotating order. A round lasts from the start of the first process until the last node has found all others; with
`--after-imports`, it starts at a common moment when all processes have finished their imports.
"""

import argparse
import asyncio
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from covey import Secret
from tests.lan import Lan, Program, isolate

_TIMEOUT = 90.0
"""Timeout for one round, in seconds."""

_LINE = "{nodes:5}  {kind:7}{seconds:7.3f} s {best:7.3f} {worst:7.3f} {processor_ms:9.1f} ms {to_pyre!s:>9}"

_COVEY = """
import asyncio, sys, time
from covey import Node, Secret

name, others, secret_file, waits = sys.argv[1], int(sys.argv[2]) - 1, sys.argv[3], sys.argv[4] == "wait"
trust = Secret.load(secret_file) if secret_file else "open"
if waits:
    print("ready", flush=True)
    sys.stdin.readline()

async def main():
    async with Node(name, mesh="start", trust=trust) as node:
        await node.wait_for_peers(others, timeout=80)
        print(time.monotonic(), flush=True)
        async for _ in node.events():
            pass

asyncio.run(main())
"""

_PYRE = """
import logging, sys, time
from pyre import Pyre

logging.disable(logging.CRITICAL)
name, others, waits = sys.argv[1], int(sys.argv[2]) - 1, sys.argv[4] == "wait"
if waits:
    print("ready", flush=True)
    sys.stdin.readline()
node = Pyre(name)
node.start()
seen = set()
while len(seen) < others:
    event = node.recv()
    if event[0] == b"ENTER":
        seen.add(event[1])
print(time.monotonic(), flush=True)
time.sleep(3600)
"""


_ZENOH = """
import sys, time, zenoh

name, others, waits = sys.argv[1], int(sys.argv[2]) - 1, sys.argv[4] == "wait"
if waits:
    print("ready", flush=True)
    sys.stdin.readline()
with zenoh.open(zenoh.Config()) as session:
    while len(session.info.peers_zid()) < others:
        time.sleep(0.005)
    print(time.monotonic(), flush=True)
    time.sleep(3600)
"""


@dataclass(frozen=True)
class Kind:
    """A kind of node.

    Attributes:
        code: Python code, run with name, number of nodes, secret file, and whether to wait; None for `covey agent`.
        secret: whether it uses a secret.
    """

    name: str
    code: str | None
    secret: bool = False


KINDS = (
    Kind("open", _COVEY),
    Kind("secret", _COVEY, secret=True),
    Kind("agent", None, secret=True),
    Kind("pyre", _PYRE),
    *([Kind("zenoh", _ZENOH)] if find_spec("zenoh") else []),
)


@dataclass(frozen=True)
class Round:
    """The result of one round: seconds until full discovery, and the nodes' mean CPU time up to then."""

    seconds: float
    cpu_time: float


class Bench:
    """Runs rounds on one LAN.

    Args:
        lan: the test LAN.
        secret_file: the secret, for the kinds of node that use one.
        after_imports: whether to measure from a common moment after the imports.
    """

    def __init__(self, lan: Lan, secret_file: str, *, after_imports: bool) -> None:
        self._lan = lan
        self._secret_file = secret_file
        self._after_imports = after_imports

    async def run(self, kind: Kind, count: int) -> Round:
        """Start `count` nodes, wait until they have all found each other, and kill them."""
        programs: list[Program] = []
        start = time.monotonic()
        try:
            for number in range(count):
                host = self._lan.hosts[number % len(self._lan.hosts)]
                programs.append(
                    await host.start(
                        command(kind, f"n{number}", count, self._secret_file, waits=self._after_imports)
                    )
                )
            if self._after_imports:
                await asyncio.gather(*(program.readline(_TIMEOUT) for program in programs))
                start = time.monotonic()
                for program in programs:
                    await program.write("go\n")
            ends = await asyncio.gather(*(wait_discovered(kind, program, count) for program in programs))
            cpu_time = statistics.mean(cpu_seconds(program.pid) for program in programs)
            return Round(max(ends) - start, cpu_time)
        finally:
            for program in programs:
                await program.close()


def command(kind: Kind, name: str, count: int, secret_file: str, *, waits: bool) -> list[str]:
    """Return the command for a node; with `waits`, the node waits for an input line after its imports."""
    secret = secret_file if kind.secret else ""
    if kind.code is None:
        agent = [sys.executable, "-m", "covey", "agent", "--json", "--mesh", "start", "--name", name]
        return [*agent, "--secret-file", secret] if secret else agent
    return [sys.executable, "-c", kind.code, name, str(count), secret, "wait" if waits else "go"]


async def wait_discovered(kind: Kind, program: Program, count: int) -> float:
    """Return the monotonic time at which a node had found all others."""
    if kind.code is not None:
        return float(await program.readline(_TIMEOUT))
    entered = 0
    while entered < count - 1:
        entered += json.loads(await program.readline(_TIMEOUT))["event"] == "entered"
    return time.monotonic()


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads of a process, in nanosecond resolution (`/proc/PID/stat` counts ticks)."""
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


async def measure(arguments: argparse.Namespace) -> list[dict[str, object]]:
    """Run all rounds and return a row for each number of nodes and kind."""
    rows: list[dict[str, object]] = []
    kinds = [kind for kind in KINDS if kind.name in arguments.only]
    if arguments.after_imports:
        # `covey agent` cannot pause between its imports and its start.
        kinds = [kind for kind in kinds if kind.code is not None]
    with tempfile.TemporaryDirectory() as directory:
        secret_file = os.path.join(directory, "secret")
        Secret.generate().save(secret_file)
        async with Lan(arguments.hosts) as lan:
            bench = Bench(lan, secret_file, after_imports=arguments.after_imports)
            for count in arguments.nodes:
                rounds: dict[str, list[Round]] = {kind.name: [] for kind in kinds}
                for rotation in range(arguments.rounds):
                    for at in range(len(kinds)):
                        kind = kinds[(at + rotation) % len(kinds)]
                        rounds[kind.name].append(await bench.run(kind, count))
                rows += _rows(count, rounds)
    return rows


def _rows(count: int, rounds: dict[str, list[Round]]) -> list[dict[str, object]]:
    medians = {name: statistics.median(result.seconds for result in done) for name, done in rounds.items()}
    return [
        {
            "nodes": count,
            "kind": name,
            "seconds": round(medians[name], 3),
            "best": round(min(result.seconds for result in done), 3),
            "worst": round(max(result.seconds for result in done), 3),
            "processor_ms": round(1000 * statistics.median(result.cpu_time for result in done), 1),
            "to_pyre": round(medians[name] / medians["pyre"], 2) if "pyre" in medians else None,
        }
        for name, done in rounds.items()
    ]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.mesh_start", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--nodes", type=int, nargs="+", default=[2, 10, 40])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--hosts", type=int, default=4)
    parser.add_argument(
        "--only", nargs="+", choices=[kind.name for kind in KINDS], default=[k.name for k in KINDS]
    )
    parser.add_argument("--after-imports", action="store_true")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    isolate()
    # Allow bytecode to be written, as installed packages have it.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    rows = asyncio.run(measure(arguments))
    if arguments.json:
        print(json.dumps(rows))
        return
    print("nodes  kind     median    best   worst CPU per node   to pyre")
    for row in rows:
        print(_LINE.format_map(row))


if __name__ == "__main__":
    main()
