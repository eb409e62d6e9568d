"""A node whose key its peers have unpinned drops them, as a revoked one does."""

import asyncio
import shutil

import covey
from tests.simulation import simulated
from tests.simulation.explorer.security import PinnedKeys


@simulated
async def test_an_unpinned_node_drops_its_peers_and_returns_when_it_is_pinned_again(world, tmp_path):
    keys, lan = PinnedKeys(tmp_path), world.link()
    for name in "abc":
        keys.enroll(name, restricted=False)
    own_folder = shutil.copytree(keys._pins.pinned, tmp_path / "folder of c")
    for name in "ab":
        await world.host(name, lan).start_node(**keys.credentials(name))
    unpinned = await world.host("c", lan).start_node(trust=covey.Pinned(own_folder, keys._keys["c"]))
    await asyncio.sleep(5)
    assert len(unpinned.node.peers()) == 2

    keys.revoke("c", None)
    await asyncio.sleep(10)
    assert not unpinned.node.peers()

    shutil.copytree(own_folder, keys._pins.pinned, dirs_exist_ok=True)
    await asyncio.sleep(10)
    assert len(unpinned.node.peers()) == 2
