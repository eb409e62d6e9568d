"""What a node must store arrives while its disk is full."""

import asyncio
import errno
import time
from unittest.mock import Mock

import pytest

from covey.security import key_file, secret
from covey.security.secret import Secret, Successor
from tests.simulation import simulated
from tests.simulation.explorer.security import MESH, Certificates
from tests.simulation.meshes import Mesh

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]


async def stay_full(monkeypatch, seconds):
    """Let all writes of key files fail for some time, and return their number."""
    write = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    with monkeypatch.context() as patch:
        patch.setattr(key_file, "write_file", write)
        patch.setattr(secret, "rewrite_secret", lambda *_: False)
        await asyncio.sleep(seconds)
    return write.call_count


@simulated
async def test_the_next_secret_is_saved_once_there_is_room(world, tmp_path, monkeypatch, caplog):
    mesh, rotating, now = Mesh(world, "link"), Secret(bytes(32)), int(time.time())
    rotating.save(tmp_path / "full")
    rotating.succeed(Successor(bytes(range(32)), now + 3000, now + 6000), now)
    rotating.save(tmp_path / "rotating")
    full = asyncio.create_task(stay_full(monkeypatch, 30))
    for name in ("full", "rotating"):
        await mesh.add(secret=Secret.load(tmp_path / name))
    await full
    assert Secret.load(tmp_path / "full").successor is None
    await asyncio.sleep(5)
    assert Secret.load(tmp_path / "full").successor == rotating.successor
    assert caplog.text.count("cannot be saved") == 1


@simulated
async def test_a_revocation_list_is_saved_once_there_is_room(world, tmp_path, monkeypatch, caplog):
    mesh, security = Mesh(world, "link", mesh=MESH), Certificates(tmp_path)
    for name in ("m1", "m2", "revoked"):
        security.enroll(name, restricted=False)
    informed, _ = [await mesh.add(**security.credentials(name)) for name in ("m1", "m2")]
    await mesh.heals()
    security.revoke("revoked", informed)
    assert await stay_full(monkeypatch, 30) < 100
    assert security.is_outdated("m2")
    await asyncio.sleep(5)
    assert not security.is_outdated("m2")
    assert caplog.text.count("cannot save the revocation list") <= 2  # Each node warns once.
