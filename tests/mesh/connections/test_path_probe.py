"""How a silent peer is probed depends on the path to it."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, MagicMock
from uuid import UUID

import pytest

from covey.mesh.connections.arrivals import Arrivals
from covey.mesh.connections.path_probe import PathProbe
from covey.mesh.connections.relayed import RelayRoutes
from covey.mesh.headers import HEADER_MESH
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Evidence
from covey.mesh.peers.path import Cause
from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.table import PeerTable


def probe_with_peer(client):
    """Return a probe that uses this relay client, its table, and the record of a peer."""
    table = PeerTable("lab", Timings())
    table.add(record := PeerRecord(UUID(int=1), "tcp://10.0.0.1:1", 0.0))
    callbacks = MagicMock(call=AsyncMock(side_effect=ConnectionRefusedError))
    routes = RelayRoutes(lambda: client, MagicMock(table=table), Arrivals(), lambda *_: None, callbacks)
    return PathProbe(routes, lambda: client, table), table, record


@pytest.mark.parametrize(
    ("is_neighbour", "reporters", "calls"),
    [(True, ("a member",), 1), (False, (), 1), (False, ("a member",), 0)],
    ids=["neighbour", "unreported", "reported"],
)
async def test_a_report_replaces_the_hub_query_about_a_closed_port(is_neighbour, reporters, calls):
    client = MagicMock(call=AsyncMock(side_effect=ConnectionRefusedError))
    probe, _, record = probe_with_peer(client)
    record.is_neighbour, record.reporters = is_neighbour, reporters
    found = await probe.probe(record.uuid, AsyncMock(return_value=Evidence.REFUSED), 1.0, lambda _: None)
    assert (found, client.call.await_count) == (Evidence.REFUSED, calls)


@pytest.mark.parametrize("is_acknowledged", [True, False])
async def test_a_starved_hub_judges_its_client_by_the_kernel_and_not_by_a_slow_call(is_acknowledged):
    async def slow_call(*_):
        await asyncio.sleep(0.1)
        return MagicMock(), None

    client = MagicMock(call=slow_call)
    client.own_hub_of.return_value.probe = AsyncMock(return_value=is_acknowledged)
    probe, table, record = probe_with_peer(client)
    record.headers = {HEADER_MESH: "lab"}
    record.interval, record.probe_interval = 1.0, 1.0
    record.path.change(Cause.PORT_BLOCKED)
    table.enter(record, 0.0)
    table.detector.monitor(record, 0.0)
    table.suspect(record)
    results = []

    def report(found):
        results.append(found)
        table.detector.evidence(record.uuid, found, 1.0)

    report(await probe.probe(record.uuid, AsyncMock(), 0.01, report))
    assert results == ([Evidence.ACCEPTS, Evidence.GREETS] if is_acknowledged else [Evidence.SILENT])
