"""The directory of a node, and its retries of lost nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from uuid import UUID

import pytest

from covey.discovery.directory import ChangeKind
from covey.discovery.sighting import Sighting
from covey.mesh import Node
from covey.mesh.events import Entered, Exited
from covey.mesh.peer import Liveness, Peer
from covey.mesh.peers.directory import PeerDirectory
from tests.waiting import until

A = UUID(int=1)
HOME, AWAY = "tcp://10.0.0.1:1", "tcp://10.1.0.1:1"
PEER = Peer(A, "a", HOME)


@pytest.fixture
def met() -> list[Sighting]:
    return []


@pytest.fixture
async def directory(met: list[Sighting]) -> AsyncIterator[PeerDirectory]:
    directory = PeerDirectory(met.append, first_retry=0.01)
    yield directory
    directory.close()


async def lose(directory: PeerDirectory, via: str, reason: str) -> None:
    now = asyncio.get_running_loop().time()
    directory.sighted(Sighting(A, via, HOME), now)
    directory.sighted(Sighting(A, via, AWAY), now)
    directory.handle_event(Entered(PEER), now)
    directory.handle_event(Exited(PEER, reason), now)
    await asyncio.sleep(0.05)


async def test_a_lost_gossip_peer_is_retried_at_every_endpoint(
    directory: PeerDirectory, met: list[Sighting]
) -> None:
    await lose(directory, "gossip", "link lost")
    await until(lambda: {record.endpoint for record in met} == {HOME, AWAY})
    directory.handle_event(Entered(PEER), asyncio.get_running_loop().time())
    tried = len(met)
    await asyncio.sleep(0.1)
    assert len(met) == tried


async def test_when_one_comes_back_the_others_are_tried_at_once(met: list[Sighting]) -> None:
    directory = PeerDirectory(met.append, first_retry=3600.0, retry_all=0.05)
    lost = [Peer(UUID(int=number), f"n{number}", f"tcp://10.0.0.{number}:1") for number in range(1, 4)]
    now = asyncio.get_running_loop().time()
    for peer in lost:
        directory.sighted(Sighting(peer.uuid, "gossip", peer.endpoint), now)
        directory.handle_event(Entered(peer), now)
        directory.handle_event(Exited(peer, "expired"), now)
    directory.handle_event(Entered(lost[0]), now)
    await until(lambda: {record.uuid for record in met} == {peer.uuid for peer in lost[1:]})
    directory.close()


@pytest.mark.parametrize(("via", "reason"), [("gossip", "goodbye"), ("gossip", "restarted")])
async def test_departed_and_returned_peers_are_not_retried(
    directory: PeerDirectory, met: list[Sighting], via: str, reason: str
) -> None:
    await lose(directory, via, reason)
    assert met == []


@pytest.mark.parametrize("restarted", [True, False])
async def test_duplicate_names_are_reported_except_after_a_restart(*, restarted: bool) -> None:
    directory = PeerDirectory(lambda sighting: None, namesake_after=0.01)
    changes = directory.changes()
    for number in (1, 2):
        directory.handle_event(Entered(Peer(UUID(int=number), "a", f"tcp://10.0.0.1:{number}")), 0.0)
    if restarted:
        directory.handle_event(Exited(PEER, "link lost"), 0.0)
    await asyncio.sleep(0.05)
    directory.close()
    reported = [change.record.uuid async for change in changes if change.kind is ChangeKind.NAMESAKE]
    assert reported == ([] if restarted else [UUID(int=2)])


async def test_a_node_lists_known_nodes_and_their_changes() -> None:
    async with Node("a", interface="lo", discover="beacon") as a:
        changes = a.directory_changes()
        async with Node("b", mesh="covey", interface="lo", discover="beacon") as b:
            await a.wait_for_peers(1, timeout=60)
            change = await anext(changes)
            assert (change.kind, change.record.uuid) == (ChangeKind.APPEARED, b.uuid)
            [known] = a.directory()
            assert (known.uuid, known.name, known.mesh) == (b.uuid, "b", "covey")
            assert set(known.via) <= {"beacon", "hello"}
            assert known.liveness is Liveness.ALIVE
            assert b.endpoint in known.endpoints
            assert 0 <= known.last_seen - known.first_seen < 5
        async for change in changes:
            if change.kind is ChangeKind.DEPARTED:
                break
        assert a.directory() == ()
    assert [change async for change in changes] == []
