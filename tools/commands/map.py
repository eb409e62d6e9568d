"""`covey map`: let all nodes that offer a service do jobs."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from covey.tools.input import messages_from
from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import data_fields, data_text, write_json, write_line, write_notice, write_progress
from covey.tools.signals import run_interruptible

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from covey.mesh.node import Node
    from covey.mesh.services.jobs import JobResult


@click.command(cls=MeshCommand, short_help="Let all nodes that offer a service do jobs.")
@click.argument("service")
@mesh_options
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, min_open=True),
    metavar="SECONDS",
    help="How long each job may take. Default: no limit.",
)
@click.option(
    "--retry/--no-retry",
    default=True,
    show_default=True,
    help="Whether a job is given to another node if its first one dies or falls silent. It may then be done twice.",
)
@json_option
def command(service: str, options: MeshOptions, timeout: float | None, *, retry: bool, as_json: bool) -> int:
    """Call SERVICE with each line of standard input, at all nodes that offer it, and print the answers as they come.

    Each line of output has the job and its answer, with a tab between them. Nodes that offer the service later get
    jobs, too. The exit status is 1 if a job failed; standard error says why.

    Example: ls *.blend | covey map render
    """
    node = open_node(options)

    async def work() -> int:
        async with node:
            return await run(node, service, retry=retry, timeout=timeout, as_json=as_json)

    return run_interruptible(work)


async def run(node: Node, service: str, *, retry: bool, timeout: float | None, as_json: bool) -> int:
    """Do the jobs on standard input; return the exit status."""
    progress = _Progress()
    failed = 0
    jobs = progress.count(messages_from("-", sys.stdin))
    progress.show(failed)
    try:
        async for one in node.map(service, jobs, retry=retry, timeout=timeout):
            failed += one.error is not None
            show(one, as_json=as_json)
            progress.done += 1
            progress.show(failed)
    finally:
        write_progress("")
    return min(failed, 1)


def show(result: JobResult[bytes], *, as_json: bool) -> None:
    """Print the answer to a job, or why it failed."""
    from covey.mesh.topics.json_values import value_payload

    job = data_text(result.job)
    if as_json:
        about: dict[str, Any] = {**data_fields(result.job, "job"), "worker": result.worker}
        if result.error is None:
            write_json({**about, **data_fields(value_payload(result.value))})
        else:
            write_json({**about, "error": type(result.error).__name__, "reason": str(result.error)})
    elif result.error is None:
        write_line(f"{job}\t{data_text(value_payload(result.value))}")
    if result.error is not None:
        write_notice(f"{job}: {result.error}")


class _Progress:
    """Shows how many jobs are done.

    Attributes:
        done: number of jobs that have a result.
    """

    def __init__(self) -> None:
        self.done = self._read = 0
        self._has_all = False

    async def count(self, jobs: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Pass on jobs, and count them."""
        async for one in jobs:
            self._read += 1
            yield one
        self._has_all = True

    def show(self, failed: int) -> None:
        """Show the present numbers."""
        width = 20
        filled = width * self.done // max(1, self._read) if self._has_all else 0
        of_all = f" of {self._read}" if self._has_all else ""
        failures = f", {failed} failed" if failed else ""
        write_progress(f"[{'#' * filled}{'.' * (width - filled)}] {self.done}{of_all} done{failures}")
