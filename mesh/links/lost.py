"""Asks hubs about lost nodes before they are called, because most lost nodes have exited."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

from covey.bounded import BoundedTable
from covey.discovery.announce.precautions import TokenBucket
from covey.unexpected import contained

if TYPE_CHECKING:
    from .relayed import RelayRoutes

_MAX_CONCURRENT = 32
"""Maximum concurrent queries; the other nodes wait for their next retry."""
_PEER_QUERY_LIMIT = (0.2, 8.0)
"""Rate per second and burst of unsuccessful queries that also go to peers that run a hub. Each takes several
connections, and a partition loses many nodes at once."""
_MESH_QUERY_RATE, _MESH_QUERY_BURST = 10.0, 100
"""Mesh-wide rate and burst of unsuccessful queries about nodes that were reached directly and have not been reported
since. All members lose the same nodes and ask the same hubs, so a query costs one token per node of the mesh."""
_MAX_REPORTED = 4096


class LostNodeQueries:
    """Runs and rate-limits one node's queries.

    Args:
        mesh_size: returns the number of known nodes, including the lost ones.
    """

    def __init__(self, mesh_size: Callable[[], int]) -> None:
        self._mesh_size = mesh_size
        self._queries: dict[UUID, asyncio.Task[None]] = {}
        self._reported_again: BoundedTable[UUID, None] = BoundedTable(_MAX_REPORTED)
        """The lost nodes that a backend has reported since the hubs were last asked about them."""
        self._reset_limits()

    def _reset_limits(self) -> None:
        self._peer_limit = TokenBucket(*_PEER_QUERY_LIMIT)
        self._mesh_limit = TokenBucket(_MESH_QUERY_RATE, _MESH_QUERY_BURST)

    def close(self) -> None:
        """Stop all queries."""
        for task in self._queries.values():
            task.cancel()

    def reported_again(self, uuid: UUID) -> None:
        """Note a backend's report, which unlike a retry suggests that a lost node is alive."""
        self._reported_again[uuid] = None

    def query(self, uuid: UUID, routes: RelayRoutes, on_found: Callable[[], None], now: float) -> None:
        """Ask the hubs about a node if the limits allow it, and call `on_found` if one of them knows it."""
        if uuid in self._queries or len(self._queries) >= _MAX_CONCURRENT:
            return
        if uuid in self._reported_again or uuid in routes.called:
            self._reported_again.pop(uuid, None)
        elif not self._mesh_limit.take(now, min(self._mesh_size(), _MESH_QUERY_BURST)):
            return
        asking = self._ask(uuid, routes, on_found, ask_peers=self._peer_limit.take(now))
        self._queries[uuid] = task = asyncio.create_task(asking, name="query of hubs")
        task.add_done_callback(lambda _: self._queries.pop(uuid))

    async def _ask(
        self, uuid: UUID, routes: RelayRoutes, on_found: Callable[[], None], *, ask_peers: bool
    ) -> None:
        with contained("a lost node"):
            if await routes.is_at_hub(uuid, ask_peers=ask_peers):
                self._reset_limits()
                on_found()
