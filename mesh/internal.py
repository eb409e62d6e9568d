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


async def set_will(node: Node, topic: str, data: bytes, properties: Mapping[str, str] | None) -> None:
    """Like `Node.last_words` with `encoding="any"`, but without waiting for discovery, which would stall a broker."""
    topics = node._authorize("publish", topic).topics
    await topics.set_will(topic, encode_message(data, "any", properties), discovers=False)
