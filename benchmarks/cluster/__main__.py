"""Compares covey with Serf: joining, failures, tag changes, partitions, and the cost of an idle node.

Each node is a process on its own host of a test network, which no packet can leave. The programs run one after the
other on the same hosts. Times are until the last node knows; "never" means that it did not within the timeout.

The exit status is 1 if covey reported a false failure, logged an error or did not converge.
"""

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Sequence
from contextlib import closing
from math import inf
from pathlib import Path

from covey.system.limits import raise_file_limit
from tests.lan import Lan, LanUnavailable, isolate

from .members import Cluster
from .network import SUBNET, Network
from .programs import Covey, Serf
from .steps import Scenarios

_STEPS = ("rest", "tag", "kill", "cable", "split", "restart", "third", "churn")
_UPHEAVALS = ("start", "split", "restart", "third")
"""Steps after which the nodes stay busy for a while, which would slow down the next one."""
_FALSE, _ERRORS = "false failures", "errors"
_MAX_SHOWN = 10


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    steps = "\n".join(f"  {step:9}{getattr(Scenarios, step).__doc__}" for step in _STEPS)
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.cluster",
        description=__doc__,
        epilog=f"steps:\n{steps}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--nodes", type=int, default=100, help="default: %(default)s")
    add(
        "--network",
        choices=("link", "routed", "nat"),
        default="link",
        help="routed hosts get no broadcasts; with nat, only the seeds and every fourth host are public",
    )
    add("--security", choices=("open", "secret", "authority"), default="secret", help="default: %(default)s")
    add("--seeds", type=int, default=1, help="number of seeds in a routed network (default: %(default)s)")
    add("--etcd", action="store_true", help="let covey use etcd instead of seeds")
    add("--subscribe", action="store_true", help="let every covey node publish and subscribe")
    add("--old", metavar="SRC", help="run the first and every fourth covey node from another src folder")
    add("--only", choices=("covey", "serf"), help="run one program")
    add(
        "--steps",
        nargs="+",
        choices=_STEPS,
        default=_STEPS[:5],
        metavar="STEP",
        help="default: rest to split",
    )
    add(
        "--rounds",
        type=int,
        default=3,
        help="of tag, kill and cable; the median counts (default: %(default)s)",
    )
    add(
        "--settle",
        type=float,
        default=25,
        help="seconds after steps that involve many nodes (default: %(default)s)",
    )
    add("--rest", type=float, default=20, help="seconds of the step rest (default: %(default)s)")
    add("--split", type=float, default=30, help="seconds of the split (default: %(default)s)")
    add("--minutes", type=float, default=60, help="of churn (default: %(default)s)")
    add("--timeout", type=float, default=120, help="seconds to wait for convergence (default: %(default)s)")
    add("--random-seed", type=int, default=0, help="selects the nodes and faults")
    add("--json", action="store_true", help="print the table as JSON")
    arguments = parser.parse_args(argv)
    if arguments.seeds < 1 or arguments.rounds < 1 or arguments.rest <= 0:
        parser.error("--seeds, --rounds and --rest must be positive")
    if not arguments.seeds + 2 <= arguments.nodes <= 1000:  # A Linux bridge has at most 1023 ports.
        parser.error("--nodes must be at least two more than --seeds, and at most 1000")
    if arguments.old and not Path(arguments.old, "covey").is_dir():
        parser.error(f"--old: {arguments.old} does not contain the package covey")
    if arguments.network == "nat" and (arguments.only != "covey" or arguments.etcd):
        parser.error("--network nat needs --only covey and no --etcd, because only seeds relay")
    if arguments.only != "covey" and shutil.which("serf") is None:
        parser.error("serf is not installed: run `apt-get install serf`, or use --only covey")
    if arguments.etcd and shutil.which("etcd") is None:
        parser.error("etcd is not installed: run `apt-get install etcd-server`")
    return arguments


def _covey(network: Network, folder: Path, arguments: argparse.Namespace) -> Covey:
    options: dict[str, object] = {"subscribe": arguments.subscribe}
    if arguments.etcd:
        options["etcd"] = url = f"http://{network.router.address}:2379"
        urls = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        network.router.popen(
            ["etcd", f"--data-dir={folder / 'etcd'}", "--logger=zap", "--log-level=error", *urls]
        )
    elif arguments.network != "link":
        options["seeds"] = [host.address for host in network.hosts[: arguments.seeds]]
    return Covey(folder, arguments.security, options, arguments.old)


def _measure(program: Covey | Serf, network: Network, arguments: argparse.Namespace) -> dict[str, float]:
    """Run the steps with one program, and return its column of the table."""
    column: dict[str, float] = {}
    with closing(Cluster(program, network.hosts[-1], arguments.timeout)) as cluster:
        scenarios = Scenarios(cluster, network, arguments)
        steps = ("start", *arguments.steps)
        for number, step in enumerate(steps, 1):
            for row, value in getattr(scenarios, step)():
                print(f"{program.name}: {row}: {_format(value)}", file=sys.stderr)
                column[row] = value
            if cluster.wait_until(cluster.has_converged) == inf:
                cluster.errors.append(f"the nodes did not converge after the step {step}")
                break
            if step in _UPHEAVALS and number < len(steps):
                cluster.sleep(arguments.settle)
    for line in (*cluster.false_failures[:_MAX_SHOWN], *cluster.errors[:_MAX_SHOWN]):
        print(f"{program.name}: {line}", file=sys.stderr)
    return column | {_FALSE: len(cluster.false_failures), _ERRORS: len(cluster.errors)}


def _run(arguments: argparse.Namespace) -> dict[str, dict[str, float]]:
    with tempfile.TemporaryDirectory() as folder, Lan(arguments.nodes + 1, SUBNET) as lan:
        for name in [name for name in os.environ if name.startswith("COVEY_") and "TEST" not in name]:
            del os.environ[name]
        os.environ["COVEY_STATE_DIR"] = folder
        network = Network(lan, is_routed=arguments.network != "link")
        if arguments.network == "nat":
            others = network.hosts[arguments.seeds :]
            network.translate([host for number, host in enumerate(others, 1) if number % 4])
        programs: list[Covey | Serf] = []
        if arguments.only != "serf":
            programs.append(_covey(network, Path(folder), arguments))
        if arguments.only != "covey":
            # A restarted seed needs one more host to join.
            programs.append(
                Serf(network.hosts[: arguments.seeds + 1], is_encrypted=arguments.security != "open")
            )
        return {program.name: _measure(program, network, arguments) for program in programs}


def _format(value: float | None) -> str:
    if value is None or isinstance(value, int):
        return "" if value is None else str(value)
    return "never" if value == inf else f"{value:.2f}"


def _print_table(columns: dict[str, dict[str, float]], arguments: argparse.Namespace) -> None:
    title = f"{arguments.nodes} nodes, {arguments.network}, {arguments.security}"
    print(f"{title:36}", *(f"{name:>8}" for name in columns))
    for row in dict.fromkeys(row for column in columns.values() for row in column):
        print(f"{row:36}", *(f"{_format(column.get(row)):>8}" for column in columns.values()))


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print the table, and return the exit status."""
    arguments = _parse(argv)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    raise_file_limit()
    try:
        isolate()
        columns = _run(arguments)
    except LanUnavailable as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        return 130
    if arguments.json:
        print(json.dumps(columns).replace("Infinity", "null"))
    else:
        _print_table(columns, arguments)
    ours = columns.get("covey", {})
    return int(bool(ours.get(_FALSE) or ours.get(_ERRORS) or inf in ours.values()))


if __name__ == "__main__":
    sys.exit(main())
