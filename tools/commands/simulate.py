"""`covey simulate`: simulate discovery with many nodes, without a network."""

from math import isfinite
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import asdict

from covey.tools.durations import TimeRange
from covey.tools.options import json_option
from covey.tools.output import write_json, write_line

if TYPE_CHECKING:
    from covey.tools.simulate.scenario import Outcome

_MAX_NODES = 20_000
_HEADING = (
    " nodes  all found  sent/s  broadcasts/s  detected: median      99%  slowest    healed"
    "  suspected  false  wrong"
)


@click.command(short_help="Simulate discovery with up to thousands of nodes.")
@click.argument("nodes", type=click.IntRange(2, _MAX_NODES), nargs=-1)
@click.option(
    "--busy",
    type=TimeRange(90, 86_400),
    default=180.0,
    show_default=True,
    metavar="SECONDS",
    help="How long nodes join and leave.",
)
@click.option(
    "--loss", type=click.FloatRange(0, 90), default=0.0, metavar="PERCENT", help="Packet loss rate."
)
@click.option(
    "--churn",
    type=click.FloatRange(0, 100),
    default=10.0,
    show_default=True,
    metavar="PERCENT",
    help="Percentage of nodes that are killed, leave or freeze each minute, and are replaced.",
)
@click.option(
    "--cut",
    "partition",
    type=TimeRange(0, 60),
    default=30.0,
    show_default=True,
    metavar="SECONDS",
    help="How long the network is split into two halves.",
)
@click.option("--vanish", is_flag=True, help="Kill the nodes' machines too, as in a power cut.")
@click.option("--routed", is_flag=True, help="Simulate a routed network with a seed instead of one link.")
@click.option(
    "--latency",
    type=TimeRange(0, 1000),
    default=0.0,
    metavar="MILLISECONDS",
    help="One-way delay of every packet.",
)
@click.option(
    "--full",
    type=click.IntRange(0),
    default=0,
    metavar="COUNT",
    help="Number of nodes that run the complete protocol. Default: 2000 / NODES, but at least 8.",
)
@click.option("--seed", type=int, default=1, show_default=True, help="Random seed.")
@json_option
def command(nodes: tuple[int, ...], *, as_json: bool, **options: Any) -> None:
    """Simulate discovery and failure detection among NODES nodes; give several numbers for several runs.

    All nodes start at once. After a minute, nodes are killed, leave, freeze and join for a while, and midway
    through the network is partitioned. No packets are sent, and the same seed gives the same results.
    Default: 10, 100 and 1000 nodes.
    """
    from covey.tools.simulate.scenario import Scenario
    from covey.tools.simulate.simulation import simulate

    for name, divisor in (("loss", 100), ("churn", 100), ("latency", 1000)):
        options[name] /= divisor
    if not as_json:
        write_line(_HEADING)
    for count in nodes or (10, 100, 1000):
        outcome = simulate(Scenario(count, **options))
        if as_json:
            write_json(outcome_fields(outcome))
        else:
            write_line(outcome_line(outcome))


def outcome_fields(outcome: Outcome) -> dict[str, object]:
    """Return an outcome as a JSON-serializable dict, with null for events that never happened."""
    values = asdict(outcome)
    for name, value in values.items():
        if isinstance(value, float):
            values[name] = round(value, 3) if isfinite(value) else None
    return values


def outcome_line(outcome: Outcome) -> str:
    """Return an outcome as a row of the table."""
    return (
        f"{outcome.nodes:6} {_seconds(outcome.known_all):>10} {outcome.sent_steady:7.1f}"
        f" {outcome.beacons_steady:13.1f} {_seconds(outcome.detected_median):>17}"
        f" {_seconds(outcome.detected_99):>8} {_seconds(outcome.detected_worst):>8} {_seconds(outcome.healed):>9}"
        f" {outcome.suspicions:10} {outcome.false_verdicts:6} {outcome.missing + outcome.ghosts:6}"
    )


def _seconds(value: float) -> str:
    return f"{value:.2f} s" if isfinite(value) else "never"
