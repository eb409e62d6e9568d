"""Calls to reported nodes that never answer slow down, because most of them are dead."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock
from uuid import UUID

import pytest

from covey.mesh.connections import relayed
from covey.mesh.connections.arrivals import Arrivals
from covey.mesh.connections.relayed import RelayRoutes
from covey.mesh.peer import Timings
from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.table import PeerTable
from tests.waiting import until


@pytest.mark.parametrize(("hello_size", "backoff"), [(0, 10.0), (100, 0.0)], ids=["silent", "heard"])
async def test_only_calls_to_a_node_that_was_never_heard_are_delayed(hello_size, backoff):
    table = PeerTable("lab", Timings())
    record = PeerRecord(UUID(int=1), "tcp://10.0.0.1:1", asyncio.get_running_loop().time() - 20)
    record.hello_size = hello_size
    table.add(record)
    routes = RelayRoutes(lambda: None, Mock(table=table), Arrivals(), lambda *_: None, None)
    record.path.set_failure(ConnectionRefusedError())
    assert routes._call_backoff(record.uuid) == backoff


@pytest.mark.parametrize("news", ["heard", "reported"])
async def test_a_delayed_call_starts_on_news_of_the_node(monkeypatch, news):
    monkeypatch.setattr(relayed, "_MAX_CALL_BACKOFF", 3600.0)
    table = PeerTable("lab", Timings())
    table.add(record := PeerRecord(UUID(int=1), "tcp://10.0.0.1:1", asyncio.get_running_loop().time() - 3600))
    routes = RelayRoutes(lambda: None, Mock(table=table), Arrivals(), lambda *_: None, None)
    record.path.set_failure(ConnectionRefusedError())
    waiting = asyncio.create_task(routes._wait_before_call(record.uuid))
    await asyncio.sleep(0)
    assert not waiting.done()
    if news == "heard":
        record.hello_size = 100
    else:
        record.path.reported(asyncio.get_running_loop().time() + 3600)  # It stays new on a slow machine.
    await until(waiting.done)
