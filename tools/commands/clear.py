"""`covey clear`: delete the current value of a topic."""

from __future__ import annotations

import click

from covey.tools.advice import printable
from covey.tools.nodes import no_peers_text, open_node, require_publish_permission
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, wait_option
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.signals import run_interruptible

from .pub import confirmed_by, wait_for_subscribers


@click.command(cls=MeshCommand, short_help="Delete the current value of a topic.")
@click.argument("topic")
@mesh_options
@wait_option("How long to look for nodes.")
@json_option
def command(topic: str, options: MeshOptions, wait: float, *, as_json: bool) -> int:
    """Delete the value that keepers and MQTT brokers have for TOPIC, which is one topic and not a pattern.

    Running subscribers get an empty message. The topic's history stays, and so do the values that running programs
    keep. The exit status is 1 if no keeper or broker confirms the deletion.
    """
    from covey.mesh.topics.current import DELETED

    node = open_node(options, explains_itself=True)

    async def clear() -> int:
        async with node:
            require_publish_permission(node, topic)
            await wait_for_subscribers(node, wait)
            await node.publish(topic, b"", keep=True, wait=True, properties={DELETED: "1"})
            # A broker subscribes only to what its clients want, so every peer is asked.
            names = await confirmed_by(node, topic, node.peers(), wait)
            why = no_peers_text(node)
        if as_json:
            write_json({"topic": topic, "confirmed_by": names})
        elif names:
            write_line(f"cleared {printable(topic)} at {', '.join(map(printable, names))}")
        if "*" in topic:
            write_notice(
                "* is no wildcard here, so the values of all other topics stay; clear them one by one"
            )
        if not names:
            write_notice(why or f"no keeper or MQTT broker has confirmed that {printable(topic)} is cleared")
        return 0 if names else 1

    return run_interruptible(clear)
