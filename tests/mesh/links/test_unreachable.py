"""Peers whose port was unreachable return to the direct path when that changes."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest

from covey.mesh.links.unreachable import UnreachablePorts
from covey.mesh.peer import Timings
from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.table import PeerTable
from tests.waiting import until

HUB, PEER, OTHER = (UUID(int=number) for number in range(1, 4))


@pytest.fixture
def driver():
    return Mock(table=PeerTable("lab", Timings()))


@pytest.fixture
def open_port(monkeypatch):
    monkeypatch.setattr("covey.mesh.peers.port_owner.has_other_owner", AsyncMock(return_value=False))
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as server:
        yield f"tcp://127.0.0.1:{server.getsockname()[1]}"


def enter(driver, ports, uuid, endpoint):
    """Add a peer whose port counts as unreachable, and return its record."""
    driver.table.add(record := PeerRecord(uuid, endpoint, 0.0))
    ports.add(record)
    driver.table.enter(record, 0.0)
    return record


async def test_a_peer_that_goes_back_to_the_hub_is_not_pulled_to_udp_again(driver, open_port):
    with closing(UnreachablePorts(driver, Mock(), lambda: True, interval=0.01)) as ports:
        record = enter(driver, ports, PEER, open_port)
        record.relay = HUB
        await until(lambda: driver.announcer.query.call_count > 1)  # An unanswered query is repeated.
        record.relay = None
        ports.returned_to_udp(record)
        record.relay = HUB
        driver.announcer.query.reset_mock()
        await asyncio.sleep(0.1)
        assert driver.announcer.query.call_count <= 1  # One check may have been running.


async def test_without_a_hub_one_reachable_port_clears_all_lost_nodes(driver, open_port):
    with closing(UnreachablePorts(driver, Mock(), lambda: False, interval=3600)) as ports:
        for uuid in (PEER, OTHER):
            driver.table.exit(enter(driver, ports, uuid, open_port), "expired")
        assert OTHER in ports
        enter(driver, ports, PEER, open_port)
        await until(lambda: OTHER not in ports)


async def test_with_a_hub_lost_nodes_are_remembered_when_a_port_becomes_reachable(driver, open_port):
    with closing(UnreachablePorts(driver, Mock(), lambda: True, interval=0.01)) as ports:
        driver.table.exit(enter(driver, ports, OTHER, open_port), "expired")
        enter(driver, ports, PEER, open_port)
        await until(lambda: PEER not in ports)
        assert OTHER in ports
