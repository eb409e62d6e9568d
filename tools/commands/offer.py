"""`covey offer`: offer a port by name while it is healthy."""

from __future__ import annotations

import asyncio
import os
import shlex
from contextlib import AsyncExitStack
from typing import Any

import click

from covey.errors import OptionError, ResourceError
from covey.mesh.catalog import CHECK_INTERVAL, CHECK_TIMEOUT
from covey.mesh.catalog.offer import OfferSettings, offer_settings
from covey.system.processes import parent_death_options, running
from covey.tools.input import found_program
from covey.tools.nodes import machine_headers, open_node
from covey.tools.options import MeshCommand, MeshOptions, mesh_options
from covey.tools.output import write_notice
from covey.tools.signals import run_daemon

_STOP_TIMEOUT = 10.0
"""Seconds between SIGTERM and SIGKILL for the program."""
_SECONDS: dict[str, Any] = {"type": click.FloatRange(min=0), "show_default": True, "metavar": "SECONDS"}


@click.command(cls=MeshCommand, short_help="Offer a port by name while it is healthy.")
@click.argument("service", metavar="NAME")
@click.argument("port", type=int)
@click.argument("program", nargs=-1, metavar="[-- COMMAND...]")
@mesh_options
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="TAG",
    help="A tag for the port, such as role=primary; repeatable.",
)
@click.option("--address", metavar="IP", help="Address of the port. Default: this machine's.")
@click.option(
    "--check",
    metavar="CHECK",
    help="listens (the default), tcp, none, or a path such as /health, for which HTTP GET must succeed.",
)
@click.option(
    "--check-command",
    metavar="COMMAND",
    help="Health check to run, with its arguments but without a shell; it must exit with status 0.",
)
@click.option(
    "--check-tag",
    "check_tags",
    multiple=True,
    metavar="KEY",
    help="Let --check-command set this tag by printing KEY=VALUE; repeatable.",
)
@click.option("--check-interval", default=CHECK_INTERVAL, help="Time between checks.", **_SECONDS)
@click.option("--check-timeout", default=CHECK_TIMEOUT, help="Time after which a check fails.", **_SECONDS)
@click.option(
    "--drain", default=3.0, help="Time between withdrawing the port and stopping COMMAND.", **_SECONDS
)
def command(
    service: str,
    program: tuple[str, ...],
    options: MeshOptions,
    check: str | None,
    check_command: str | None,
    drain: float,
    **given: Any,
) -> int:
    """Offer PORT under NAME, until Ctrl-C or SIGTERM, or for as long as COMMAND runs.

    `covey find NAME` and `covey agent`'s DNS server report the port while its check passes. On Ctrl-C or SIGTERM, the
    port is withdrawn first, so that clients move away; then COMMAND gets SIGTERM. If COMMAND exits on its own, its exit
    status is returned.

    Example: covey offer web 8080 --check /health -- ./server
    """
    settings = _settings(check, check_command, {"name": service, **given})
    program = found_program(program) if program else ()
    node = open_node(options, headers=machine_headers(options))

    async def run() -> int:
        async with node, AsyncExitStack() as stack:
            # The offer comes first, so that the program does not start if the certificate forbids the port.
            offer = await stack.enter_async_context(node.offer(**settings.arguments()))
            write_notice(f"offering port {settings.port} as {settings.name} in mesh {node.mesh}")
            if not program:
                await node.forever()
                return 0
            try:
                starting = running(program, grace=_STOP_TIMEOUT, **parent_death_options())
                process = await stack.enter_async_context(starting)
            except OSError as error:
                raise ResourceError.of(program[0], error) from error
            try:
                status = await process.wait()
            except asyncio.CancelledError:
                await offer.__aexit__()
                write_notice(f"withdrew {settings.name}; stopping its program in {drain:g} s")
                await asyncio.wait([asyncio.ensure_future(process.wait())], timeout=drain)
                raise
            return status if status >= 0 else 128 - status

    return run_daemon(run)


def _settings(check: str | None, check_command: str | None, given: dict[str, Any]) -> OfferSettings:
    if check is not None and check_command is not None:
        raise click.UsageError("use either --check or --check-command")
    if check_command is not None:
        try:
            words = shlex.split(check_command, posix=os.name == "posix")
        except ValueError as error:
            raise OptionError("check-command", str(error).lower()) from None
        return offer_settings(check=found_program(words), **given)
    try:
        return offer_settings(check="listens" if check is None else check, **given)
    except OptionError as error:
        if error.name != "check":
            raise
        choices = "listens, tcp, none, or an HTTP path such as /health; for a program, use --check-command"
        raise OptionError("check", f"must be {choices}; got {check!r}") from None
