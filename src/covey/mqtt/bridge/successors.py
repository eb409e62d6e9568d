"""Finds the values that one of the mesh's own MQTT brokers has taken over from another.

Retained messages outlive their broker, but its successor keeps them without publishing them again, so subscriptions
do not hear of it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Any
from uuid import UUID

from covey.bounded import BoundedTable

from ..cluster.wire import TELL

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.peer import Peer
    from covey.mesh.topics.message import TopicMessage

    from .route import BridgeRoute

FAILOVER_TIME = 10.0
"""Seconds for which the other brokers may lag behind the bridge in noticing that a broker is gone. A vanished peer on
Wi-Fi takes that long to exit."""
_MAX_BROKERS = 1000
"""The brokers that are remembered. It only bounds the memory."""
_MAX_SINGLE_LOOKUPS = 50
"""For more topics than this, the outward patterns are looked up instead. Each lookup costs every publisher a
subscription, whereas a pattern transfers all its values."""
_LOOKUP_INTERVAL = 0.2
"""The fewest seconds between lookups. No event says that a successor has adopted a value, so the bridge has to poll."""


class Successors:
    """Looks up the topics that a broker has stopped keeping, before they count as deleted.

    Attributes:
        pending: those topics, each with the monotonic time until which a successor may appear.
    """

    def __init__(self, node: Node, route: BridgeRoute) -> None:
        self.pending: dict[str, float] = {}
        self._node = node
        self._route = route
        self._brokers: BoundedTable[UUID, None] = BoundedTable(_MAX_BROKERS)
        self._present: set[UUID] = set()
        self._has_pending = asyncio.Event()

    def update(self, peers: Iterable[Peer]) -> None:
        """Note which members are brokers."""
        self._present = {peer.uuid for peer in peers if TELL in peer.services}
        for uuid in self._present:
            self._brokers[uuid] = None

    def expect(self, former: UUID, topics: Iterable[str], within: float = 0.0) -> None:
        """Look up topics that a node no longer keeps, if it is a broker and there is another one."""
        if former in self._brokers and self._present - {former}:
            self.pending |= dict.fromkeys(topics, time.monotonic() + within)
            self._has_pending.set()

    async def run(
        self, found: Callable[[TopicMessage[Any]], None], settled: Callable[[list[str]], None]
    ) -> None:
        """Call `found` with the successors' values, and `settled` with topics that are no longer pending."""
        while True:
            await self._has_pending.wait()
            started = time.monotonic()
            asked = dict(self.pending)
            kept: set[str] = set()
            for message in await self._look_up(asked):
                if message.topic in asked and not message.stored:
                    kept.add(message.topic)
                    found(message)
            done = []
            for topic, deadline in asked.items():
                if self.pending[topic] != deadline:  # It was added again during the lookup.
                    continue
                if topic in kept or deadline <= started:
                    del self.pending[topic]
                    done.append(topic)
            settled(done)
            if not self.pending:
                self._has_pending.clear()
            # A lookup is slow if the mesh keeps many values.
            await asyncio.sleep(max(_LOOKUP_INTERVAL, 2 * (time.monotonic() - started)))

    async def _look_up(self, topics: Collection[str]) -> list[TopicMessage[Any]]:
        if len(topics) > _MAX_SINGLE_LOOKUPS or any("*" in topic for topic in topics):
            return await self._route.kept_values(self._node)
        results = await asyncio.gather(*(self._node.get(topic, exact=True) for topic in topics))
        return [message for found in results for message in found]
