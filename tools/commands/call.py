"""`covey call`: call a service."""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from covey.errors import CallFailed, InvalidValue, NoRoute
from covey.tools.input import messages_from
from covey.tools.nodes import alone_text, find_peer, open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, wait_option
from covey.tools.output import data_fields, data_text, write_json, write_line, write_notice
from covey.tools.signals import run_interruptible

if TYPE_CHECKING:
    from uuid import UUID

    from covey.mesh.node import Node


@click.command(cls=MeshCommand, short_help="Call a service.")
@click.argument("service")
@click.argument("data", default="")
@mesh_options
@click.option(
    "--peer",
    metavar="NAME",
    help="Call this node, by name or uuid; `cellar` finds `cellar-1234`. Default: all that offer it, in turn.",
)
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, min_open=True),
    default=30.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for an answer.",
)
@wait_option("How long to wait for a node that offers the service.")
@json_option
def command(
    service: str,
    data: str,
    options: MeshOptions,
    peer: str | None,
    timeout: float,
    wait: float,
    *,
    as_json: bool,
) -> int:
    r"""Call SERVICE with DATA and print the answer.

    DATA is text; `-` makes one call for each line of standard input. Each answer is one line; bytes that are not text
    are shown as \xNN, and numbers, lists and dicts as JSON. With --json, the answer is in `data`, or in `data_base64`
    if it is not UTF-8; numbers, lists and dicts are also in `value`. The exit status is 1 if a call failed; standard
    error says why.
    """
    node = open_node(options, explains_itself=True)

    async def call() -> int:
        status = 0
        async with node:
            try:
                target = await find_provider(node, service, peer, wait)
            except LookupError as error:
                report_failure(service, error, str(error), as_json=as_json)
                return 1
            async for one in messages_from(data, sys.stdin):
                if not await call_once(node, service, one, target, timeout, as_json=as_json):
                    status = 1
        return status

    return run_interruptible(call)


async def find_provider(node: Node, service: str, peer: str | None, wait: float) -> UUID | None:
    """Wait for a provider of the service; return the chosen peer, or None for any provider.

    Raises:
        LookupError: the chosen peer was not found.
    """
    deadline = asyncio.get_running_loop().time() + wait
    with suppress(TimeoutError):
        await node.wait_for_service(service, timeout=wait)
    while peer is not None:
        try:
            return find_peer(node, peer, service)
        except LookupError:
            if asyncio.get_running_loop().time() >= deadline:
                raise
            await asyncio.sleep(0.05)
    return None


async def call_once(
    node: Node, service: str, data: bytes, peer: UUID | None, timeout: float, *, as_json: bool
) -> bool:
    """Call once, print the answer or the error, and return whether there was an answer."""
    from covey.mesh.topics.json_values import value_payload

    try:
        answer = await node.call(service, data, peer=peer, timeout=timeout)
    except (CallFailed, InvalidValue, NoRoute) as error:
        report_failure(service, error, alone_text(node) or str(error), as_json=as_json)
        return False
    payload = value_payload(answer)
    if as_json:
        value = {} if isinstance(answer, bytes | str) else {"value": json.loads(payload)}
        write_json({"service": service, **value, **data_fields(payload)})
    else:
        write_line(data_text(payload))
    return True


def report_failure(service: str, error: Exception, reason: str, *, as_json: bool) -> None:
    """Print why a call was not answered."""
    if as_json:
        name = "NoRoute" if isinstance(error, LookupError) else type(error).__name__
        write_json({"service": service, "error": name, "reason": reason})
    write_notice(reason)
