"""A lost node costs few queries at hubs, because every member would make them at the same hubs."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest

from covey.mesh.links.lost import LostNodeQueries

LOST = [UUID(int=number) for number in range(1, 31)]


async def queried(queries, uuids, called=()):
    """Return the nodes that the hubs are asked about when all of these are retried at one instant."""
    routes = Mock(called=called, is_at_hub=AsyncMock(return_value=False))
    for uuid in uuids:
        queries.query(uuid, routes, Mock(), 1.0)
    await asyncio.gather(*queries._queries.values())
    return [call.args[0] for call in routes.is_at_hub.call_args_list]


@pytest.mark.parametrize(("size", "count"), [(2, len(LOST)), (20, 5), (66, 1), (1000, 1)])
async def test_a_node_asks_about_fewer_lost_nodes_in_a_larger_mesh(size, count):
    assert await queried(LostNodeQueries(lambda: size), LOST) == LOST[:count]


async def test_a_node_that_needed_a_call_and_one_that_is_reported_again_are_always_asked_about():
    queries = LostNodeQueries(lambda: 100)
    _, relayed, refreshed = lost = LOST[:3]
    queries.reported_again(refreshed)
    assert await queried(queries, lost, called={relayed}) == lost
    assert await queried(queries, lost, called={relayed}) == [relayed]
