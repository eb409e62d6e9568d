"""A hub monitors the members that it forwards for."""

from __future__ import annotations

from unittest.mock import Mock
from uuid import UUID

from covey.discovery.relay.datagrams import DatagramClient
from covey.mesh.links import hub_monitor
from covey.mesh.links.hub_monitor import HubMonitor
from covey.mesh.peer import Timings
from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.table import PeerTable

HUB, MEMBER = UUID(int=1), UUID(int=2)


async def test_a_member_without_udp_is_queried_over_tcp_even_if_it_is_monitored_already(monkeypatch):
    monkeypatch.setattr(hub_monitor, "announces", lambda _uuid: True)
    table, record = PeerTable("lab", Timings()), PeerRecord(MEMBER, "tcp://192.168.1.2:7000", 0.0)
    table.add(record)
    table.enter(record, 0.0)
    table.detector.monitor(record, 0.0)
    driver = Mock(table=table)
    monitor = HubMonitor(HUB, driver, DatagramClient())
    for _ in range(100):
        monitor.forwarded_for(MEMBER)
    (query,) = driver.announcer.query.call_args_list
    assert (query.args[0], query.args[1].relay) == (MEMBER, HUB)
