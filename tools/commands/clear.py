"""`covey clear`: delete the current value of a topic."""

from __future__ import annotations

import re
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

import click

from covey.errors import NotStored, PermissionDenied
from covey.tools.advice import printable
from covey.tools.nodes import failure_text, open_node, require_publish_permission
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, wait_option
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.signals import run_interruptible
from covey.util import timers

from .pub import storing_timeout, wait_for_subscribers

if TYPE_CHECKING:
    from covey.mesh.node import Node

_LOOKUP_TIME = 1.0
"""Seconds to look for a value that a running program keeps. That is only a hint, so slow peers are not awaited."""


@click.command(cls=MeshCommand, short_help="Delete the current value of a topic.")
@click.argument("topic")
@mesh_options
@wait_option("How long to look for nodes.")
@json_option
def command(topic: str, options: MeshOptions, wait: float, *, as_json: bool) -> int:
    """Delete the value that keepers and MQTT brokers have for TOPIC, which is one topic and not a pattern.

    Running subscribers get an empty message. The topic's history stays, and so do the values that running programs
    keep. A TOPIC that looks like a pattern, such as house/ or 'house/*', is refused unless that very topic has a
    value. The exit status is then 1, and also if no keeper or broker confirms the deletion, or one fails to store it.
    """
    node = open_node(options, explains_itself=True)

    async def clear() -> int:
        problem = ""
        async with node:
            require_publish_permission(node, topic)
            await wait_for_subscribers(node, wait)
            if _looks_like_pattern(topic) and not await _has_value(node, topic, storing_timeout(wait)):
                write_notice(
                    f"nothing was cleared: {printable(repr(topic))} has no value, and clear takes one topic, not a"
                    " pattern; list the topics with `covey get`, and clear them one by one"
                )
                return 1
            try:
                names = await node.clear(topic, timeout=storing_timeout(wait))
            except NotStored as error:
                names = error.stored_by
                problem = failure_text(node, str(error))
            program = await _program_that_keeps(node, topic) if node.peers() else None
        if as_json:
            write_json({"topic": topic, "confirmed_by": names})
        elif names:
            write_line(f"cleared {printable(topic)} at {', '.join(map(printable, names))}")
        if program is not None:
            write_notice(
                f"{printable(program)} is running and still keeps a value on {printable(topic)}; it goes when that"
                " program stops or forgets it"
            )
        if problem:
            write_notice(problem)
        return 1 if problem else 0

    return run_interruptible(clear)


def _looks_like_pattern(topic: str) -> bool:
    from covey.mesh.topics.pattern import without_mqtt

    return topic[-1:] in ("", "/") or "*" in without_mqtt(topic)


async def _has_value(node: Node, topic: str, timeout: float) -> bool:
    """Return whether one topic has a value, even if its name has a star."""
    from covey.mesh.internal import even_if_incomplete

    values = await even_if_incomplete(node.get(_pattern_for(topic), exact=True, timeout=timeout))
    return any(value.topic == topic for value in values)


def _pattern_for(topic: str) -> str:
    """Return a valid pattern that matches a topic. Patterns cannot escape a star, but one matches any run of them."""
    return re.sub(r"\*+", "*", topic)


async def _program_that_keeps(node: Node, topic: str) -> str | None:
    """Return the name of the running program whose value is current in spite of the deletion, if one is found."""
    from covey.mesh.internal import current_values

    with suppress(TimeoutError, PermissionDenied):
        async with timers.timeout(_LOOKUP_TIME):
            for value in await current_values(node, _pattern_for(topic), inf, exact=True):
                if value.topic == topic and not (value.deleted or value.stored):
                    return value.publisher.name
    return None
