"""Internal accessors for a running node, used by covey's higher layers. Not for applications."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING
from uuid import UUID

from .topics.encoding import encode_message

if TYPE_CHECKING:
    from .events import Offence
    from .node import Node


def event_loop_of(node: Node) -> asyncio.AbstractEventLoop:
    """Return the event loop in which a node runs."""
    return node._running._loop


def refusal_reporter(node: Node) -> Callable[[Offence, str, str, str], None] | None:
    """Return the function that counts and reports refused access at a node; None in an open mesh."""
    authorization = node._running.authorization
    return None if authorization is None else authorization.note


async def ping_publishers(node: Node, topic: str, timeout: float) -> frozenset[UUID]:
    """Make a round trip on every connection that carries topics; see `Topics.ping_publishers`."""
    return await node._running.topics.ping_publishers(topic, timeout)


def set_will_nowait(node: Node, topic: str, data: bytes, properties: Mapping[str, str] | None) -> set[UUID]:
    """Like `Node.last_words` with `encoding="any"`, but return the known subscribers that have yet to connect."""
    topics = node._authorize("publish", topic).topics
    topics.set_will_nowait(topic, encode_message(data, "any", properties))
    return topics.will_waiter.newcomers(topic)


async def wait_for_will(node: Node, topic: str, subscribers: set[UUID]) -> None:
    """Wait a limited time until these subscribers hold a topic's last words."""
    await node._running.topics.will_waiter.wait_for(subscribers, topic)
