"""`covey find`: print where a port is offered, or list the machines."""

from __future__ import annotations

import asyncio
import json
from asyncio.subprocess import PIPE
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from covey.mesh.catalog.instance import Instance, checked_tags, healthy
from covey.mesh.catalog.wire import checked_name
from covey.system.processes import running
from covey.tools.catalog.formats import ansible_inventory, instance_fields
from covey.tools.input import found_program
from covey.tools.nodes import no_peers_text, open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.signals import run_daemon, run_interruptible

if TYPE_CHECKING:
    from covey.mesh.node import Node

PROGRAM_TIMEOUT = 60.0
"""Seconds after which the --follow program is killed, so that later changes still take effect."""
_COMMAND_LENGTH = "covey.find.command_length"


class _FindCommand(MeshCommand):
    """Records how many words follow `--`, because click would mistake the first one for the optional NAME."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[_COMMAND_LENGTH] = len(args) - args.index("--") - 1 if "--" in args else 0
        return super().parse_args(ctx, args)


@click.command(cls=_FindCommand, short_help="Print where a port is offered.")
@click.argument("service", default="", metavar="[NAME]")
@click.argument("program", nargs=-1, metavar="[-- COMMAND...]")
@mesh_options
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="Only those with this tag; repeatable.")
@click.option("--all", "unhealthy", is_flag=True, help="Also print those that are down or lost.")
@click.option(
    "--wait",
    type=click.FloatRange(min=0),
    default=0,
    metavar="SECONDS",
    help="Wait up to this long for --count of them to be healthy.",
)
@click.option(
    "--count",
    type=click.IntRange(min=1),
    default=1,
    show_default=True,
    help="How many must be healthy for exit status 0.",
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["address", "table", "json", "ansible"]),
    default="address",
    show_default=True,
    help="table adds tab-separated machine, state and tags; json is one object per line; ansible is the output of an"
    " inventory script.",
)
@json_option
@click.option(
    "--follow",
    is_flag=True,
    help="Keep running. At the start and after each change, print one JSON object with the lists instances, added and"
    " removed, or run COMMAND with it on standard input.",
)
def command(
    service: str,
    program: tuple[str, ...],
    options: MeshOptions,
    tags: tuple[str, ...],
    wait: float,
    count: int,
    form: str,
    *,
    unhealthy: bool,
    follow: bool,
    as_json: bool,
) -> int:
    """Print ADDRESS:PORT of each healthy port that is offered under NAME; without NAME, the addresses of machines.

    The exit status is 1 if too few were found.

    Example: covey find postgres --tag role=primary
    """
    context = click.get_current_context()
    if follow and context.meta[_COMMAND_LENGTH] > len(program):  # NAME was omitted.
        service, program = "", (service, *program)
    name, tags, form = service and checked_name(service), checked_tags(tags), "json" if as_json else form
    source = context.get_parameter_source
    given = {
        key for key in ("wait", "count", "form", "unhealthy") if source(key) is not ParameterSource.DEFAULT
    }
    if program and not follow:
        raise click.UsageError("find takes one NAME; a COMMAND needs --follow")
    if follow and given - ({"form"} if form == "json" else set()):
        raise click.UsageError(
            "--follow always reports JSON; use it without --all, --wait, --count and --format"
        )
    program = found_program(program) if program else ()
    node = open_node(options, explains_itself=not follow)

    async def keep_following() -> int:
        async with node:
            await follow_changes(node, name, tags, program)
        return 0

    async def find() -> int:
        async with node:
            with suppress(TimeoutError):
                await node.find(name, tags=tags, count=count, timeout=wait)
            found = await node.find(name, tags=tags, unhealthy=unhealthy)
            show(found, form)
            # Ansible would discard an inventory after an exit status of 1, but an empty one is not an error.
            if len(healthy(found)) >= count or (form == "ansible" and not given & {"wait", "count"}):
                return 0
            write_notice(no_peers_text(node) or _shortage(node, name, tags, len(healthy(found)), count))
        return 1

    return run_daemon(keep_following, prints_data=True) if follow else run_interruptible(find)


def show(instances: Sequence[Instance], form: str) -> None:
    """Print instances in one of the formats."""
    if form == "ansible":
        write_json(ansible_inventory(instances))
    elif form == "json":
        for instance in instances:
            write_json(instance_fields(instance))
    elif form == "table":
        for instance in instances:
            write_line("\t".join((str(instance), instance.machine, instance.state, " ".join(instance.tags))))
    else:
        for address in dict.fromkeys(map(str, instances)):
            write_line(address)


def _shortage(node: Node, name: str, tags: Sequence[str], found: int, count: int) -> str:
    """Return the message for finding too few instances."""
    what = (f"healthy {name}" if name else "machine") + (f" with {', '.join(tags)}" if tags else "")
    if found:
        return f"found {found} of {count}: {what}"
    if not name:
        return f"found no {what}; `covey agent` makes a machine known"
    names = sorted({instance.name for instance in node.instances()})
    if name in names:
        return f"found no {what}; `covey find {name} --all --format table` shows the others"
    return f"nobody offers {name}" + (f"; the names are {', '.join(names[:20])}" if names else "")


async def follow_changes(
    node: Node, name: str, tags: Sequence[str], program: Sequence[str], timeout: float = PROGRAM_TIMEOUT
) -> None:
    """Report the whole list after each change. Changes while the program runs are reported together afterwards."""
    before: dict[tuple[str, str], Instance] = {}
    async for instances in node.follow(name, tags=tags):
        now = {(instance.machine, str(instance)): instance for instance in instances}
        change = {
            "instances": [instance_fields(instance) for instance in instances],
            "added": [instance_fields(instance) for key, instance in now.items() if key not in before],
            "removed": [instance_fields(instance) for key, instance in before.items() if key not in now],
        }
        before = now
        if program:
            await _run(program, json.dumps(change).encode() + b"\n", timeout)
        else:
            write_json(change)


async def _run(program: Sequence[str], data: bytes, timeout: float) -> None:
    try:
        async with asyncio.timeout(timeout), running(program, stdin=PIPE) as process:
            await process.communicate(data)
        if process.returncode:
            write_notice(f"{program[0]} ended with status {process.returncode}")
    except TimeoutError:
        write_notice(f"{program[0]} was killed after {timeout:g} s")
    except OSError as error:
        write_notice(f"cannot run {program[0]}: {error.strerror}")
