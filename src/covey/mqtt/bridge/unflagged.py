"""Finds the kept values of legacy publishers, whose live messages do not say that they are kept."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from uuid import UUID

from covey.bounded import BoundedTable

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.message import TopicMessage
    from covey.mesh.topics.pattern import TopicPattern

    from .route import BridgeRoute

_MAX_NODES = 10_000
_MAX_TOPICS = 100_000
"""The publishers and topics whose answer is remembered. Forgetting one costs only another lookup."""
_LOOKUP_INTERVAL = 1.0
"""The fewest seconds between lookups, so that new topics share one."""


class UnflaggedValues:
    """Asks the mesh once for each topic whether it is kept, unless its publisher is known to set the flag."""

    def __init__(self, node: Node, route: BridgeRoute) -> None:
        self._node = node
        self._route = route
        self._flagging: BoundedTable[UUID, None] = BoundedTable(_MAX_NODES)
        self._is_kept: BoundedTable[int, bool] = BoundedTable(_MAX_TOPICS)
        """Keyed by the hash of topic and publisher."""
        self._pending: set[TopicPattern] = set()
        """The outward patterns that have new topics."""
        self._has_pending = asyncio.Event()

    def is_kept(self, message: TopicMessage[Any]) -> bool:
        """Whether a message is known to be kept by its publisher; if that is unknown, `run` finds out."""
        node = message.sender.uuid
        if message.keep:
            self._flagging[node] = None
        if node in self._flagging:
            return message.keep or message.kept
        key = hash((message.topic, node))
        if message.kept:
            self._is_kept[key] = True
        elif key not in self._is_kept:
            pattern = self._route.outward_pattern(message.topic)
            if pattern:
                # The topic counts as not kept until `run` has asked. The entry also prevents a second lookup.
                self._is_kept[key] = False
                self._pending.add(pattern)
                self._has_pending.set()
        return self._is_kept.get(key, False)

    async def run(self, found: Callable[[TopicMessage[Any]], None]) -> None:
        """Call `found` with the values that turn out to be kept, until cancelled."""
        while True:
            await self._has_pending.wait()
            self._has_pending.clear()
            pending = self._pending
            self._pending = set()
            started = time.monotonic()
            for message in await self._route.kept_values(self._node, pending):
                if message.keep:
                    continue
                key = hash((message.topic, message.sender.uuid))
                if self._is_kept.get(key) is False:
                    found(message)
            # A lookup is slow if the mesh keeps many values, and some publishers never run out of new topics.
            await asyncio.sleep(max(_LOOKUP_INTERVAL, 5 * (time.monotonic() - started)))
