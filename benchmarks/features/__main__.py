"""Measures the CPU time of single features, each next to a counterpart (Linux only).

    python -m benchmarks.features [CASE ...] [--rounds 3] [--scale 1] [--name sensors]

Each figure is in microseconds, with all threads and the kernel. The ratio is to the counterpart in the same round, so
below 1 covey wins. Both are medians. The docstring of each case says which processes count. Only covey's nodes encrypt,
except behind the HTTP and MQTT gateways. The counterparts are zenoh, pyzmq, mosquitto with its clients, dnsmasq,
aiohttp, mcap and Python's sqlite3. The case `dns` also needs dnsperf, and `pgm` needs Debian's python3-zmq.
"""

import argparse
import os
import resource
import signal
import sys
import tempfile
from pathlib import Path
from statistics import median

from covey import Secret
from tests.lan import Lan

from .cases import CASES, MAX_PUBLISHERS
from .processes import Options, Row, Site


def _figure(seconds: float) -> str:
    """Return microseconds with two significant digits."""
    rounded = float(f"{seconds * 1e6:.2g}")
    return f"{rounded:,.0f}" if rounded >= 10 else f"{rounded:#.2g}"


def _print_rows(rows: list[Row], round_count: int) -> None:
    """Measure the rows of a case in turns, after a round that warms up."""
    _, *rounds = ([(row.ours(), row.theirs()) for row in rows] for _ in range(1 + round_count))
    for row, pairs in zip(rows, zip(*rounds, strict=True), strict=True):
        ours, theirs = (_figure(median(column)) for column in zip(*pairs, strict=True))
        ratio = median(one / other for one, other in pairs)
        print(f"| {row.title} | {ours} | {row.counterpart}: {theirs} | {ratio:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.features",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: all of {', '.join(CASES)}")
    parser.add_argument("--rounds", type=int, default=3, help="after one that warms up; default: %(default)s")
    parser.add_argument(
        "--scale", type=float, default=1, help="multiplies the messages, devices and machines; default: 1"
    )
    parser.add_argument(
        "--name", default="sensors", help="names the topics and services of `dns` and later cases"
    )
    parser.add_argument(
        "--smoke", action="store_true", help="send little, only to check that the programs run"
    )
    options = parser.parse_args()
    if unknown := {*options.cases} - {*CASES}:
        parser.error(f"unknown case: {', '.join(sorted(unknown))}; choose from {', '.join(CASES)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    scale = options.scale / 100 if options.smoke else options.scale
    chosen = Options(options.rounds, scale, options.name, options.smoke)
    _, file_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (file_limit, file_limit))  # Each MQTT device has a connection.
    os.environ.pop("PYZMQ_BACKEND", None)  # The counterpart and the subscribers must use libzmq.
    print("| case | covey | counterpart | ratio |\n| --- | ---: | ---: | ---: |")
    with Lan(1 + MAX_PUBLISHERS) as lan, tempfile.TemporaryDirectory() as folder:
        Secret.generate().save(secret := f"{folder}/secret")
        os.environ.update(COVEY_SECRET_FILE=secret, COVEY_STATE_DIR=folder)
        for name in options.cases or CASES:
            with Site(lan.hosts, Path(folder), chosen) as site:
                _print_rows(CASES[name](site), options.rounds)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # This kills the programs, too.
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
