"""How a silent peer is probed depends on the path to it."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from covey.discovery.relay.answers import Answers
from covey.mesh.connections.dialer import Dialer
from covey.mesh.headers import HEADER_MESH
from covey.mesh.peers.actions import Evidence
from covey.mesh.peers.path import Cause
from tests.mesh.peers.test_dialing import Host


def probe_with_peer(client):
    """Return a dialer that uses this relay client, its table, and the record of a peer."""
    host = Host()
    host.relays, host.table = client, host.membership.table
    host.answers, host.announcer = (
        Answers(),
        MagicMock(request_dial_back=lambda *_: False, direct_place=lambda _: None),
    )
    host.config = MagicMock(relay=True)
    return Dialer(host), host.table, host.record


@pytest.mark.parametrize(
    ("is_neighbour", "reporters", "calls"),
    [(True, ("a member",), 1), (False, (), 1), (False, ("a member",), 0)],
    ids=["neighbour", "unreported", "reported"],
)
async def test_a_report_replaces_the_hub_query_about_a_closed_port(is_neighbour, reporters, calls):
    client = MagicMock(call=AsyncMock(side_effect=ConnectionRefusedError))
    probe, _, record = probe_with_peer(client)
    record.health.is_neighbour, record.silence.reporters = is_neighbour, reporters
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
    record.health.interval, record.health.probe_interval = 1.0, 1.0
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
