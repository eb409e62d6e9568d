"""Nodes that do not receive each other's broadcasts."""

from __future__ import annotations

import asyncio
from functools import partial
from math import inf

import pytest

from covey.discovery.beacon.sockets import BeaconSockets
from covey.mesh.links import found
from covey.mesh.peers.ping_schedule import PingSchedule
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
async def nodes(enter, monkeypatch):
    """Return two nodes that have not met. Broadcasts are lost, and no routine ping can repair a missed change."""
    monkeypatch.setattr(BeaconSockets, "send", lambda *_: True)
    monkeypatch.setattr(PingSchedule, "first_ping_at", lambda *_: inf)
    monkeypatch.setattr(found, "is_local_address", lambda _host: False)
    return await enter("watcher"), await enter("joiner")


async def introduce(node, other):
    await node.connect(other.endpoint, uuid=other.uuid, public_key=other.public_key)


def groups_seen_by(node):
    return [peer.groups for peer in node.peers()]


@pytest.mark.parametrize(
    "step", ["_challenge", "_meet"], ids=["during the handshake", "during the port check"]
)
async def test_a_change_that_is_made_before_a_node_becomes_a_peer_reaches_it(nodes, monkeypatch, step):
    watcher, joiner = nodes
    links = joiner._running.links
    take_step = getattr(links.announcer, step)
    monkeypatch.setattr(links.announcer, step, lambda *given: (take_step(*given), links.join("g")))
    await introduce(watcher, joiner)
    await until(lambda: groups_seen_by(watcher) == [{"g"}])
    assert not links.is_connected(watcher.uuid)


async def test_a_lost_change_is_repeated_although_the_peer_is_heard_meanwhile(nodes, monkeypatch):
    watcher, joiner = nodes
    await introduce(watcher, joiner)
    await until(lambda: watcher.peers() and joiner.peers())
    links = joiner._running.links
    ping = links.announcer.ping

    def lose_ping(*_):
        monkeypatch.setattr(links.announcer, "ping", ping)
        asyncio.get_running_loop().call_soon(
            partial(joiner._running._found.heard, watcher.uuid, None, partial=False)
        )

    monkeypatch.setattr(links.announcer, "ping", lose_ping)
    await joiner.join("g")
    await until(lambda: groups_seen_by(watcher) == [{"g"}])
