"""Measures one publisher with many subscribers: covey next to Cyclone DDS, LCM and zenoh (Linux only).

    python -m benchmarks.fan_out [SCENARIO ...] [--programs covey,covey-tcp] [--rounds 3]

Every process has a network namespace of its own, on one bridge, and the socket buffers of an unprivileged user
(212,992 bytes). Only covey encrypts and signs. The scenarios are:

    12, 40     that many subscribers: bytes on the wire and CPU time
    loss       12 subscribers, each of which loses 5% of its packets
    slow-link  12 subscribers get ten 1 MB frames per second over a 100 Mbit/s link
    full-link  the same, but unicast copies have filled the link when multicast begins to work
    slow-port  12 subscribers get 16 Mbit/s, but one of them has a 10 Mbit/s port
    cut        multicast stops working in mid-stream
    forgotten  a switch with IGMP snooping forgets its groups in mid-stream
    1, 3       that many subscribers at full speed
    3-delay    the delay to three subscribers

Bytes are whole Ethernet frames of all protocols. The publisher's CPU time includes the kernel's delivery to the
subscribers, which virtual interfaces charge to the sender. All scenarios and programs take about 12 minutes.
"""

import argparse
import signal
import statistics
import sys
from collections.abc import Iterator, Sequence

from .programs import PROGRAMS
from .scenarios import LABELS, SCENARIOS, Result, Scenario, run


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument("--programs", default=",".join(PROGRAMS), help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=1, help="print the medians of this many runs")
    parser.add_argument(
        "--smoke", action="store_true", help="only check that it runs: few hosts, short loads"
    )
    arguments = parser.parse_args()
    names = arguments.programs.split(",")
    if unknown := {*arguments.scenarios} - {*SCENARIOS} | {*names} - {*PROGRAMS}:
        parser.error(f"unknown scenario or program: {', '.join(sorted(unknown))}")
    try:
        programs = [PROGRAMS[name]() for name in names]
    except ImportError as error:
        parser.error(f"{error}; run `pip install --group interop`, or choose others with --programs")
    _print_row(["scenario", "size", "figure", *names])
    _print_row(["---"] * (3 + len(names)))
    for name in arguments.scenarios or SCENARIOS:
        scenario = _shrink(SCENARIOS[name]) if arguments.smoke else SCENARIOS[name]
        rounds = [
            [list(run(program, scenario)) for program in programs] for _ in range(max(arguments.rounds, 1))
        ]
        for row in _rows(scenario, rounds):
            _print_row([name, *row])


def _shrink(scenario: Scenario) -> Scenario:
    loads = (scenario.loads[0]._replace(warm_up=0.1, seconds=0.3),)
    return scenario._replace(subscribers=min(scenario.subscribers, 2), loads=loads, event_at=0.0)


def _rows(scenario: Scenario, rounds: list[list[list[Result]]]) -> Iterator[list[str]]:
    """Yield a row for each figure and load; `rounds` is indexed by round, program and load."""
    for figure in scenario.figures:
        for index, load in enumerate(scenario.loads):
            medians = [
                statistics.median(getattr(results[index], figure) for results in runs)
                for runs in zip(*rounds, strict=True)
            ]
            cells = [f"{value:.0f}" if value >= 100 else f"{value:.3g}" for value in medians]
            yield [str(load.size), LABELS[figure], *cells]


def _print_row(cells: Sequence[str]) -> None:
    widths = (9, 7, 30, *[10] * (len(cells) - 3))
    print("|", " | ".join(map(str.ljust, cells, widths, strict=False)), "|", flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the workers are killed too
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
