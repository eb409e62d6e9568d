"""`covey demo`: form an encrypted mesh on this machine, and exchange messages."""

import dataclasses
import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import click

from covey.discovery.interfaces import check_pins
from covey.security.secret import Secret
from covey.tools.demo.progress import DemoSummary, LineView, Progress, live_view, summary_lines
from covey.tools.demo.runner import DemoPlan, DemoRunner
from covey.tools.durations import TimeRange
from covey.tools.options import json_option
from covey.tools.output import on_terminal, write_json, write_line
from covey.tools.signals import run_interruptible


@click.command(short_help="Start several nodes on this machine and count their messages.")
@click.option("--nodes", type=click.IntRange(2, 100), default=5, show_default=True, help="Number of nodes.")
@click.option(
    "--seconds",
    type=TimeRange(min=0.1),
    default=10.0,
    show_default=True,
    help="How long the nodes publish.",
)
@click.option(
    "--rate",
    type=click.FloatRange(0.1, 5000),
    default=50.0,
    show_default=True,
    help="Messages per second from each node.",
)
@click.option(
    "--interface",
    "interfaces",
    metavar="NAME",
    multiple=True,
    default=("lo",),
    help="Network interface to use, by name or address; repeatable. Default: loopback.",
)
@click.option("--name", default="node", show_default=True, help="Prefix of the nodes' names.")
@click.option("--mesh", help="Name of the mesh. Default: a unique one.")
@click.option(
    "--secret-file", metavar="FILE", help="Secret of the mesh. Default: a new one, deleted afterwards."
)
@json_option
def command(
    interfaces: tuple[str, ...], mesh: str | None, secret_file: str | None, *, as_json: bool, **settings: Any
) -> int:
    """Start several nodes as processes, let them form an encrypted mesh, and count their messages.

    The exit status is 0 only if each node received all messages from the others, exactly once and in order.
    """
    check_pins(interfaces)  # Reject an invalid interface before starting any process.
    summaries: list[DemoSummary] = []
    with ExitStack() as stack:
        if secret_file is not None:
            Secret.load(secret_file)
        else:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="covey-demo-"))
            secret_file = os.path.join(folder, "secret")
            Secret.generate().save(secret_file)
        plan = DemoPlan(
            mesh=mesh or f"demo-{os.getpid()}", secret_file=secret_file, interfaces=interfaces, **settings
        )
        show: Callable[[Progress], None] = LineView().show
        if as_json:
            show = _show_nothing
        elif on_terminal():
            show = stack.enter_context(live_view())

        async def run_demo() -> int:
            summaries.append(await DemoRunner(plan, show).run())
            return 0 if summaries[0].is_success else 1

        status = run_interruptible(run_demo)
    for summary in summaries:
        if as_json:
            write_json({**dataclasses.asdict(summary), "success": summary.is_success})
        else:
            for line in summary_lines(summary):
                write_line(line)
    return status


def _show_nothing(_progress: Progress) -> None:
    """Print only the result."""
