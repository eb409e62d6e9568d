"""Two members can call each other again, whichever step of their greeting has failed."""

import asyncio

import pytest

from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import TCP, simulated
from tests.simulation.meshes import Mesh
from tests.simulation.world.tcp import SYN

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("seconds", [5, 13])
@simulated
async def test_a_member_could_not_connect_back_for_a_while(world, tmp_path, seconds):
    authority, mesh = CertificateAuthority(tmp_path), Mesh(world, "link", relay=False)
    walled = await mesh.add(trust=authority.member("walled"))

    def is_opening(packet, _):
        return packet.protocol is TCP and packet.header.kind is SYN and packet.sender is walled.host

    with world.drop(is_opening):
        new = await mesh.add(trust=authority.member("new"))
        await new.run(new.node.wait_for_peers(1))
        await new.run(new.node.whisper(walled.name, b"early"))
        await asyncio.sleep(seconds)
    await asyncio.sleep(15)
    mesh.exits.clear()
    await mesh.call_each_other()
    await asyncio.sleep(20)
    assert not mesh.exits
