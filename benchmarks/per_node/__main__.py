"""Measures what one node pays as its mesh grows, with real nodes in the tests' simulator, each with a CPU of its own.

By default, only the measured nodes meet everybody, so that the cost of a run is linear. The others are real too, and
send what the members of a whole mesh would. With --whole, all meet all, which checks those figures and adds the cold
start, at quadratic cost. The mesh has a secret, and socket buffers are those of an unprivileged user. Times depend on
this machine's CPU, and exclude Python's start. A thousand nodes take about a quarter of an hour.
"""

import argparse
import gc
import multiprocessing
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.simulation.world.files import simulated_file_threads
from tests.simulation.world.system import simulated_system

from .fleet import Fleet
from .machines import MeteredWorld

_STEPS = ("idle", "death", "join", "peers", "call", "pub", "pub_all", "get", "call_all", "map")
_MIN_NODES = 4
_MAX_NODES = 2000
_MAX_WARNINGS = 5


def _size(text: str) -> int:
    if not (text.isdecimal() and _MIN_NODES <= int(text) <= _MAX_NODES):
        raise argparse.ArgumentTypeError(f"expected {_MIN_NODES} to {_MAX_NODES} nodes, but got {text!r}")
    return int(text)


def _measure(size: int, options: argparse.Namespace, folder: str) -> dict[str, str]:
    """Return the figures for one size. This changes covey's classes, so it needs a process of its own."""
    world = MeteredWorld()
    figures = {}
    gc.disable()  # A collection in a callback would make one node pay for the objects of all.
    with simulated_system(world), simulated_file_threads(world.loop), TemporaryDirectory(dir=folder) as keys:
        fleet = Fleet(world, size, options, Path(keys))
        for step in ("start", *options.steps):
            for name, figure in getattr(fleet, step)():
                figures[name] = figure
                print(f"{size} nodes, {name}: {figure}", file=sys.stderr, flush=True)
            for text, count in Counter(fleet.warnings.texts).most_common(_MAX_WARNINGS):
                print(f"  {count} times: {text}", file=sys.stderr, flush=True)
            fleet.warnings.texts.clear()
    return figures


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print its table, and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.per_node",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--nodes", type=_size, nargs="+", default=[100, 250, 1000], help="default: 100 250 1000"
    )
    parser.add_argument("--steps", choices=_STEPS, nargs="+", default=_STEPS, help="default: all")
    parser.add_argument("--routed", action="store_true", help="use links of 50 hosts, and a seed")
    parser.add_argument("--authority", action="store_true", help="use certificates in place of a secret")
    parser.add_argument("--whole", action="store_true", help="let all nodes meet each other")
    parser.add_argument(
        "--loss", type=float, default=0, metavar="PERCENT", help="lose this share of all packets"
    )
    parser.add_argument(
        "--slow", type=float, default=1, metavar="FACTOR", help="slow down newcomers and commands"
    )
    options = parser.parse_args(argv)

    ignore_interrupt = partial(signal.signal, signal.SIGINT, signal.SIG_IGN)
    try:
        with (
            TemporaryDirectory() as folder,
            multiprocessing.get_context("fork").Pool(1, ignore_interrupt, maxtasksperchild=1) as pool,
        ):
            columns = pool.map(partial(_measure, options=options, folder=folder), options.nodes, chunksize=1)
    except KeyboardInterrupt:
        return 130
    print(f"| per node | {' | '.join(f'{size:,} nodes' for size in options.nodes)} |")
    print(f"| --- |{' ---: |' * len(columns)}")
    for name in columns[0]:
        print(f"| {name} | {' | '.join(column[name] for column in columns)} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
