"""The directory of a node."""

import asyncio
from uuid import UUID

import pytest

from covey.discovery.directory import ChangeKind
from covey.mesh import Node
from covey.mesh.events import Entered, Exited
from covey.mesh.peer import Liveness, Peer
from covey.mesh.peers.directory import PeerDirectory

A = UUID(int=1)
HOME = "tcp://10.0.0.1:1"
PEER = Peer(A, "a", HOME)


@pytest.mark.parametrize("restarted", [True, False])
async def test_duplicate_names_are_reported_except_after_a_restart(*, restarted: bool) -> None:
    directory = PeerDirectory(namesake_after=0.01)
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
