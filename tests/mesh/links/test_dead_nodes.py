"""A dead node costs few calls through hubs, because every member would make them at the same hubs."""

from __future__ import annotations

from unittest.mock import AsyncMock, MagicMock
from uuid import UUID

import pytest

from covey.discovery.relay.client import RelayClient
from covey.mesh import Node
from covey.mesh.links.arrivals import Arrivals
from covey.mesh.links.found import FoundNodes
from covey.mesh.links.relayed import RelayRoutes
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Evidence
from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.table import PeerTable
from tests.mesh.paths import firewall, path
from tests.waiting import until

__all__ = ["firewall", "path"]

LOST = [UUID(int=number) for number in range(1, 34)]


@pytest.mark.integration
@pytest.mark.parametrize("path", ["direct"])
async def test_a_newcomer_neither_learns_of_nor_calls_a_node_that_has_exited(
    firewall, enter, loopback, secret, monkeypatch
):
    hub = await enter("hub", **firewall.hub_options)
    async with Node("gone", mesh="lab", secret=secret, interface=loopback, **firewall.options()) as gone:
        await until(lambda: hub.peers() and gone.peers())
    await until(lambda: not hub.peers())
    callees, call = [], RelayClient.call
    monkeypatch.setattr(
        RelayClient, "call", lambda self, callee, *rest: callees.append(callee) or call(self, callee, *rest)
    )
    await enter("last", **firewall.options())  # A newcomer gets this node's tuple after the older ones.
    await until(hub.peers)
    newcomer = await enter("newcomer", **firewall.options())
    await until(lambda: len(newcomer.peers()) == 2)
    assert gone.uuid not in [known.uuid for known in newcomer.directory()]
    assert callees.count(gone.uuid) == 0


@pytest.mark.parametrize(
    ("is_neighbour", "reporters", "calls"),
    [(True, ("a member",), 1), (False, (), 1), (False, ("a member",), 0)],
    ids=["neighbour", "unreported", "reported"],
)
async def test_a_report_replaces_the_hub_query_about_a_closed_port(is_neighbour, reporters, calls):
    table, client = PeerTable("lab", Timings()), MagicMock(call=AsyncMock(side_effect=ConnectionRefusedError))
    table.add(record := PeerRecord(LOST[0], "tcp://10.0.0.1:1", 0.0))
    record.is_neighbour, record.reporters = is_neighbour, reporters
    routes = RelayRoutes(lambda: client, table, Arrivals(), lambda *_: None, None)
    found = await routes.probe(record.uuid, AsyncMock(return_value=Evidence.REFUSED), 1.0, lambda _: None)
    assert (found, client.call.await_count) == (Evidence.REFUSED, calls)


def found_nodes(peers):
    """Return the `FoundNodes` of a node that has lost all of `LOST`, with a clock that stands still."""
    found = FoundNodes(MagicMock(), MagicMock(), lambda advertisement, _: advertisement)
    found._loop = MagicMock(time=lambda: 1.0)
    found.links = MagicMock(table=set(), routes=MagicMock(called=set()))
    found.links.__len__.return_value = peers
    return found


@pytest.mark.parametrize(("peers", "queries"), [(2, len(LOST)), (20, 5), (66, 1), (1000, 1)])
async def test_a_node_asks_about_fewer_lost_nodes_in_a_larger_mesh(peers, queries):
    found = found_nodes(peers)
    assert sum(map(found._may_query_hubs, LOST)) == queries


async def test_a_node_behind_nat_and_one_that_is_reported_again_are_always_asked_about():
    found = found_nodes(100)
    dead, relayed, refreshed = LOST[:3]
    found.links.routes.called.add(relayed)
    found.reported_again(refreshed)
    assert [found._may_query_hubs(uuid) for uuid in (dead, relayed, refreshed)] == [True, True, True]
    assert [found._may_query_hubs(uuid) for uuid in (dead, relayed, refreshed)] == [False, True, False]
