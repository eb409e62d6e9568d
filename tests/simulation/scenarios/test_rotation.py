"""The secret of a running mesh is replaced."""

import asyncio
import os
import time

import pytest

from covey.security.secret import Secret, Successor
from tests.simulation import simulated
from tests.simulation.explorer.security import MESH, Certificates, SharedSecret
from tests.simulation.meshes import Mesh, is_syn

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]


@pytest.mark.promise("rotation")
@simulated
async def test_a_new_secret_spreads_and_takes_effect_without_exits(world, tmp_path, caplog):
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
    assert "cannot be" not in caplog.text


@simulated
async def test_the_next_secret_is_saved_again_in_a_restored_file(world, tmp_path, caplog):
    path, secret, now = tmp_path / "secret", Secret(bytes(32)), int(time.time())
    secret.succeed(Successor(bytes(range(32)), now + 3000, now + 6000), now)
    secret.save(path)
    await Mesh(world, "link").add(secret=Secret.load(path))
    await asyncio.sleep(20)
    Secret(bytes(32)).save(path, overwrite=True)
    await asyncio.sleep(10)
    assert Secret.load(path).successor == secret.successor
    assert "cannot be" not in caplog.text


@simulated
async def test_a_member_that_missed_a_revocation_reads_the_records_that_came_before_the_list(world, tmp_path):
    mesh, security = Mesh(world, "nat", mesh=MESH), Certificates(tmp_path)
    for name in ("seed0", "informed", "late", "revoked"):
        security.enroll(name, restricted=False)
    await mesh.start_seed(mesh.seed_hosts[0], **security.credentials("seed0"))
    informed = await mesh.add(**security.credentials("informed"))
    security.revoke("revoked", mesh.seeds[0])
    await asyncio.sleep(15)
    await informed.exit()
    await mesh.add(**security.credentials("informed"))  # Its record is sealed with the list's secret.
    await asyncio.sleep(10)
    await mesh.add(**security.credentials("late"))
    await mesh.heals()


@pytest.mark.parametrize(("round_trip", "phase"), [(0.001, 0), (0.15, 0), (0.15, 0.3), (1.0, 0.6)])
@pytest.mark.parametrize("revoked_host", [None, "base", "sensor"])
@simulated
async def test_a_short_program_that_missed_a_revocation_delivers(
    world, tmp_path, caplog, round_trip, phase, revoked_host
):
    """A revoked member that is still running answers first, and knows none of the others."""
    link, security = world.link(latency=round_trip / 2), Certificates(tmp_path)
    for name in ("base", "sensor", "revoked"):
        security.enroll(name, restricted=False)
    base = await world.host("base", link).start_node(mesh=MESH, **security.credentials("base"))
    readings = await base.enter(base.call(base.node.subscribe, "reading"))
    security.revoke("revoked", base)
    await asyncio.sleep(10)
    host = world.host("sensor", link)
    if revoked_host:
        credentials = security.credentials("revoked")
        revoked = await world.hosts[revoked_host].start_node("revoked", mesh=MESH, **credentials)
        await revoked.enter(revoked.call(revoked.node.subscribe, "reading"))
    await asyncio.sleep(5 + phase)
    sensor = await host.start_node(mesh=MESH, **security.credentials("sensor"))
    await sensor.run(sensor.node.publish("reading", 21.5, wait=True))
    await sensor.exit()
    assert (await base.run(asyncio.wait_for(anext(readings), 5))).value == 21.5
    assert "not confirmed" not in caplog.text


@pytest.mark.parametrize(("seconds", "evasive"), [(5, None), (11, None), (19, None), (45, None), (12, 60)])
@simulated
async def test_a_member_that_missed_a_revocation_and_could_not_connect_back_is_met(
    world, tmp_path, seconds, evasive
):
    """It cannot read the other's announcements, so only the other can start again."""
    mesh, security = Mesh(world, "link", mesh=MESH), Certificates(tmp_path)
    for name in ("informed", "late", "revoked"):
        security.enroll(name, restricted=False)
    informed = await mesh.add(name="informed", evasive=evasive, **security.credentials("informed"))
    security.revoke("revoked", informed)
    await asyncio.sleep(15)
    with world.drop(lambda packet, _: is_syn(packet, but_to=None) and packet.sender.name == "m2"):
        await mesh.add(**security.credentials("late"))
        await asyncio.sleep(seconds)
    await mesh.heals()


@simulated
async def test_a_member_that_missed_a_rotation_reads_the_records_that_came_before_its_new_file(
    world, tmp_path
):
    mesh, security = Mesh(world, "nat"), SharedSecret(tmp_path)
    for name in ("seed0", "informed", "late"):
        security.enroll(name, restricted=False)
    security.rotate(["seed0", "informed"], 20)
    await mesh.start_seed(mesh.seed_hosts[0], **security.credentials("seed0"))
    await mesh.add(**security.credentials("informed"))
    await asyncio.sleep(60)
    await mesh.add(**security.credentials("late"))
    await asyncio.sleep(5)
    (tmp_path / "late.secret").write_bytes((tmp_path / "informed.secret").read_bytes())
    os.utime(tmp_path / "late.secret", ns=(time.time_ns(),) * 2)  # The real clock may not have ticked.
    await mesh.heals()
