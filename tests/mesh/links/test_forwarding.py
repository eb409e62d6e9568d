"""Nodes whose port is unreachable are met through a hub."""

from __future__ import annotations

import asyncio
from contextlib import closing
from unittest.mock import Mock
from uuid import UUID

import pytest

from covey.mesh.links.forwarding import Forwarding
from covey.mesh.peer import Timings
from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.table import PeerTable

OWN, HUB, LOST, NEW = (UUID(int=number) for number in range(1, 5))


@pytest.fixture
async def driver():
    driver = Mock(table=PeerTable("lab", Timings()))
    driver.announcer.rtt.delay.return_value = 0.0
    return driver


@pytest.fixture
async def forwarding(driver):
    """Return the forwarding of a node that has a hub, and has lost a peer that it reached through it."""
    with closing(Forwarding(OWN, driver)) as forwarding:
        forwarding.datagrams.add_hub(HUB, Mock())
        driver.table.add(record := PeerRecord(LOST, "tcp://192.168.1.2:7000", 0.0))
        record.relay = HUB
        assert forwarding.take_over(record)
        driver.table.exit(record, "expired")
        yield forwarding


def queries(driver):
    return [(call.args[0], call.args[1].relay) for call in driver.announcer.query.call_args_list]


async def test_retries_of_a_lost_node_share_one_query_and_seldom_take_the_direct_path(forwarding, driver):
    direct_attempts = [forwarding.meet_again(LOST, None, is_reported=False) for _ in range(100)].count(False)
    assert 0 < direct_attempts < 10
    assert queries(driver) == [(LOST, HUB)]


async def test_retries_of_a_node_that_no_hub_knows_are_limited_but_a_report_is_not(forwarding, driver):
    for _ in range(100):
        forwarding.meet_again(LOST, None, is_reported=False)
        forwarding.undeliverable(LOST)
        await asyncio.sleep(0)
    retries = len(queries(driver))
    forwarding.meet_again(LOST, None, is_reported=True)
    assert len(queries(driver)) - 1 == retries < 50


async def test_retries_of_a_lost_hub_always_take_the_direct_path(forwarding):
    forwarding.datagrams.add_hub(LOST, Mock())
    assert not any(forwarding.meet_again(LOST, None, is_reported=False) for _ in range(100))


async def test_a_new_node_is_tried_directly_first(forwarding, driver):
    assert not forwarding.meet_again(NEW, None, is_reported=True)
    assert queries(driver) == []


async def test_a_query_is_repeated_when_a_hub_connects_and_falls_back_when_none_knows_the_node(
    forwarding, driver
):
    has_fallen_back = asyncio.Event()
    assert forwarding.meet(NEW, None, has_fallen_back.set)
    assert forwarding.meet(NEW)
    forwarding.reconnected(HUB)
    assert queries(driver) == [(NEW, HUB)] * 2
    forwarding.undeliverable(NEW)
    await has_fallen_back.wait()
