"""The secret of a running mesh is replaced."""

import asyncio
import time

import pytest

from covey.security.secret import Secret, Successor
from tests.simulation import simulated
from tests.simulation.meshes import Mesh

pytestmark = pytest.mark.integration


@simulated
async def test_a_new_secret_spreads_and_takes_effect_without_exits(world, tmp_path):
    mesh, old, new = Mesh(world, "link"), bytes(32), bytes(range(32))

    async def add(name, key):
        Secret(key).save(tmp_path / name)
        await mesh.add(secret=Secret.load(tmp_path / name))
        await mesh.heals()

    await add("a", old)
    await add("b", old)
    secret, now = Secret.load(tmp_path / "a"), int(time.time())
    secret.succeed(Successor(new, now + 30, now + 60), now)
    secret.save(tmp_path / "a", overwrite=True)
    await add("was-offline", old)
    await asyncio.sleep(20)
    assert [Secret.load(tmp_path / name).successor for name in ("b", "was-offline")] == [secret.successor] * 2
    for name in ("joins-while-both-are-valid", "joins-afterwards"):
        await asyncio.sleep(25)
        await add(name, new)
        await mesh.talk()
    assert not mesh.exits
