"""`covey clear`: delete the current value of a topic."""

from typing import TYPE_CHECKING

import click

from covey.errors import IncompleteResult, NotStored, OptionError, PermissionDenied
from covey.tools.advice import printable
from covey.tools.nodes import failure_text, inspector_of, open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, wait_option
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.signals import run_interruptible
from covey.tools.typed_text import typed_name

from .pub import storing_timeout, wait_for_subscribers

if TYPE_CHECKING:
    from covey.mesh.node import Node

_LOOKUP_TIME = 1.0
"""Seconds to look for a value that a running program keeps. That is only a hint, so slow peers are not awaited."""


@click.command(cls=MeshCommand, short_help="Delete the current value of a topic.")
@click.argument("topic", type=typed_name)
@mesh_options
@wait_option("How long to look for nodes.")
@json_option
def command(topic: str, options: MeshOptions, wait: float, *, as_json: bool) -> int:
    """Delete the value of TOPIC at keepers, MQTT brokers and the programs that keep it.

    Running subscribers get an empty message, and the topic's history stays. TOPIC is one topic, not a pattern. If it
    has no value itself, but has values below it or looks like house/ or 'house/*', it is refused. The exit status is
    then 1, and also if no keeper or broker confirms the deletion, or one fails to store it.
    """
    node = open_node(options, explains_itself=True)

    async def clear() -> int:
        problem = ""
        async with node:
            inspector_of(node).authorize_publishing(topic)
            await wait_for_subscribers(node, wait)
            # Keepers name a silent writer only for as long as its value is current.
            _, earlier_silence = await _find_holders(node, topic)
            try:
                names = await node.clear(topic, timeout=storing_timeout(wait))
            except OptionError as error:
                write_notice(f"nothing was cleared: {printable(error.reason)}")
                return 1
            except NotStored as error:
                names = error.stored_by
                problem = failure_text(node, str(error))
            holders, silence = await _find_holders(node, topic)
        if as_json:
            write_json({"topic": topic, "confirmed_by": names})
        elif names:
            write_line(f"cleared {printable(topic)} at {', '.join(map(printable, names))}")
        for holder in holders:
            write_notice(
                f"{printable(holder)} is running and still keeps a value on {printable(topic)}; it goes when that"
                " program stops or forgets it"
            )
        if names and (silence := silence or earlier_silence):
            write_notice(printable(f"a node may still keep a value on {topic}: {silence}"))
        if problem:
            write_notice(problem)
        return 1 if problem else 0

    return run_interruptible(clear)


async def _find_holders(node: Node, topic: str) -> tuple[list[str], str]:
    """Return the names of the running programs that keep a value on a topic, and why those may not be all."""
    from covey.mesh.topics.pattern import pattern_for

    values = []
    silence = ""
    try:
        values = await node.get(pattern_for(topic), exact=True, timeout=_LOOKUP_TIME)
    except IncompleteResult as error:
        values = error.partial
        silence = error.reason
    except PermissionDenied, OptionError:
        pass  # The topic can be deleted, but not read.
    return sorted({one.publisher.name for one in values if one.topic == topic and not one.stored}), silence
