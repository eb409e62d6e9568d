"""`covey sub`: print published messages."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import click

from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import LineWriter, json_line, write_notice
from covey.tools.reports import message_fields, message_line
from covey.tools.signals import run_daemon, run_interruptible

if TYPE_CHECKING:
    from covey.mesh.node import Node

_NOTICE_SECONDS = 1.0
"""Minimum seconds between notices about dropped messages."""


@click.command(cls=MeshCommand, short_help="Print published messages.")
@click.argument("topic", default="")
@mesh_options
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many messages. Default: never.")
@json_option
def command(topic: str, options: MeshOptions, count: int | None, *, as_json: bool) -> int:
    r"""Print a topic's messages: kept (retained) values first, then live ones. Default: all topics.

    In a topic, * matches one level ('robot/*/pose'), ** matches any number of levels ('robot/**'), and a
    trailing slash matches by prefix (temp/). Each message is one line, `topic value`, with non-text bytes
    shown as \xNN. With --json, data that is not UTF-8 is in `data_base64`. If the reader of the output
    stalls, the oldest messages are dropped and counted.
    """
    node = open_node(options)

    async def listen() -> int:
        async with node:
            await print_messages(node, topic, count, as_json=as_json)
        return 0

    return run_interruptible(listen) if count else run_daemon(listen, prints_data=True)


async def print_messages(node: Node, topic: str, count: int | None, *, as_json: bool) -> None:
    """Print messages as they arrive, at most `count`."""
    printed = dropped = 0
    reported_at = 0.0
    async with node.subscribe(topic) as messages, LineWriter() as output:
        async for message in messages:
            await output.write(json_line(message_fields(message)) if as_json else message_line(message))
            if messages.dropped > dropped and time.monotonic() > reported_at + _NOTICE_SECONDS:
                write_notice(
                    f"{messages.dropped - dropped} messages dropped, because the output is read too slowly"
                )
                dropped, reported_at = messages.dropped, time.monotonic()
            printed += 1
            if printed == count:
                return
