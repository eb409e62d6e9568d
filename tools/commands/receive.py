"""`covey receive`: store the files that members send."""

import os
from contextlib import AsyncExitStack

import click
import msgspec

from covey.files.wire import DEFAULT_INBOX
from covey.mesh.config import checked_group
from covey.tools.advice import printable
from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, tag_option
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.signals import run_daemon


@click.command(cls=MeshCommand, short_help="Store the files that members send.")
@click.argument("folder", type=click.Path(file_okay=False))
@click.option(
    "--inbox",
    default=DEFAULT_INBOX,
    show_default=True,
    metavar="NAME",
    help="The name by which senders choose FOLDER.",
)
@tag_option("Tag this receiver, for `covey send --tag`; repeatable.")
@mesh_options
@json_option
def command(options: MeshOptions, folder: str, inbox: str, tags: tuple[str, ...], *, as_json: bool) -> int:
    """Store what `covey send` sends in FOLDER until Ctrl-C, and print a line for each transfer.

    Every member of the mesh may write there, unless an authority restricts that. Whoever may send software that this
    machine runs can run code on it.

    Example: covey receive /srv/models
    """
    from covey.files.inbox import arrival_text, receive_files

    groups = [checked_group(tag) for tag in tags]
    node = open_node(options)
    arrivals = receive_files(node, folder, inbox=inbox)
    place = os.path.abspath(folder)

    async def print_arrivals() -> None:
        async for arrival in arrivals:
            if as_json:
                write_json(msgspec.to_builtins(arrival))
            else:
                write_line(printable(arrival_text(arrival)))

    async def receive() -> int:
        async with node, AsyncExitStack() as stack:
            for group in groups:
                await node.join(group)
            # A closing inbox completes the updates that have begun.
            stack.push_async_callback(print_arrivals)
            await stack.enter_async_context(arrivals)
            write_notice(f"waiting for files in {place}")
            if node.public_key is None:
                write_notice("this mesh is open, so anybody on the network can write there")
            await print_arrivals()
        return 0

    return run_daemon(receive)
