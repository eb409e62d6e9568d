"""A removed member cannot decrypt captured announcements with any of the keys that it kept."""

import asyncio

import pytest

from covey.discovery.record import Discard
from covey.mesh.trust.authority import AuthorityTrust
from covey.security.trust.authority import Authority
from tests.simulation import UDP, simulated
from tests.simulation.explorer.security import MESH, Certificates
from tests.simulation.meshes import Mesh

pytestmark = pytest.mark.integration

ANNOUNCED = (b"CVA\x03", b"CVA\x04", b"CVS\x01")


def reader(folder):
    """Return a predicate: whether the files that a member's folder has now can decrypt a datagram."""
    sealing = AuthorityTrust(Authority(folder), MESH)
    announcements, beacons = sealing.announcements(), sealing.beacons()

    def can_read(datagram):
        if datagram.startswith(b"CVS"):
            return beacons.decode(datagram) is not Discard.FOREIGN
        return announcements.open_from(datagram) is not None

    return can_read


async def announced(packets, members):
    """Return the announcements and beacons of the next 20 seconds, to which each member must contribute."""
    packets.clear()
    await asyncio.sleep(20)
    found = [packet for _, packet in packets if packet.protocol is UDP and packet.data.startswith(ANNOUNCED)]
    assert {packet.process for packet in found} == set(members)
    return [packet.data for packet in found]


@pytest.mark.promise("announcements")
@simulated
async def test_a_revoked_member_cannot_read_announcements(world, tmp_path):
    mesh, security, packets = Mesh(world, "link", mesh=MESH), Certificates(tmp_path), world.capture()
    for name in ("a", "b", "bad", "away"):
        security.enroll(name, restricted=False)
    a, b, bad = [await mesh.add(name=name, **security.credentials(name)) for name in ("a", "b", "bad")]
    await mesh.heals()
    bad_could_read = reader(tmp_path / "bad")
    assert sum(map(bad_could_read, await announced(packets, [a, b, bad]))) >= 4

    security.revoke("bad", b)
    await mesh.loses(bad, 5)
    assert {report.reason for report in mesh.exits if report.peer == "bad"} == {"revoked"}
    bad.kill()  # It would keep announcing itself, and could decrypt its own datagrams.
    bad_can_read = reader(tmp_path / "bad")

    async def check_that_only_members_read(member):
        said = await announced(packets, mesh.running)
        assert sum(map(reader(tmp_path / member.name), said)) >= 4
        assert not any(map(bad_could_read, said))
        assert not any(map(bad_can_read, said))

    await asyncio.sleep(5)
    a.run(a.node.join("later"))
    await check_that_only_members_read(a)
    assert [(peer.name, set(peer.groups)) for peer in b.node.peers()] == [("a", {"later"})]

    # A member that was offline starts with the old secret, learns that it is outdated, and then stops using it.
    away = await mesh.add(name="away", **security.credentials("away"))
    await mesh.heals()
    await asyncio.sleep(10)
    await check_that_only_members_read(away)
    assert {peer.uuid for peer in a.node.peers()} == {b.node.uuid, away.node.uuid}
    assert not mesh.missing()
