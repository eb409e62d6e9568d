"""Running nodes follow their secret's file."""

import asyncio
import os
import shutil
from itertools import pairwise

import pytest

from covey.security.curve.keys import CurveKeys
from covey.security.secret import Secret
from covey.security.trust.pinned import Pinned
from tests.simulation import simulated
from tests.simulation.meshes import Mesh, names

pytestmark = pytest.mark.integration
OLD, NEW = Secret(bytes(32)), Secret(bytes(range(32)))


async def start(world, folder, layout="link", size=2):
    """Return a mesh in which each node has its own copy of the old secret, and the paths of those, seed first."""
    mesh = Mesh(world, layout)
    paths = []

    def secret():
        paths.append(folder / f"secret{len(paths)}")
        OLD.save(paths[-1])
        return Secret.load(paths[-1])

    for host in mesh.seed_hosts:
        await mesh.start_seed(host, secret=secret())
    for _ in range(size):
        await mesh.add(secret=secret())
    await mesh.heals()
    await mesh.talk()
    return mesh, paths


async def count_up(node):
    for number in range(10**9):
        await node.publish("count", number)
        await asyncio.sleep(0.5)


async def collect(node, topic, messages):
    async with node.subscribe(topic) as subscription:
        async for message in subscription:
            messages.append(message)


@pytest.mark.promise("new-secret")
@pytest.mark.parametrize("layout", ["link", "routed", "nat"])
@pytest.mark.parametrize("order", [1, -1])
@simulated
async def test_the_removed_machine_is_locked_out_and_the_others_resume(world, tmp_path, layout, order):
    mesh, paths = await start(world, tmp_path, layout, size=3)
    *staying, removed = mesh.members
    overheard = []
    removed.run(collect(removed.node, "count", overheard))
    for member in staying:
        member.run(count_up(member.node))
    await asyncio.sleep(3)
    assert overheard
    for path in paths[:-1][::order]:
        await asyncio.sleep(7)
        NEW.save(path, overwrite=True)
    await asyncio.sleep(3)
    overheard.clear()
    await mesh.heals(2, staying)
    await mesh.talk(staying)
    await asyncio.sleep(30)
    assert not overheard
    assert not any(removed.name in names(member) for member in staying)


@pytest.mark.parametrize("first", ["publisher", "subscriber"])
@pytest.mark.parametrize("apart", [0, 10, 200])
@simulated
async def test_missed_is_right_however_far_apart_machines_are_changed(world, tmp_path, first, apart):
    mesh, paths = await start(world, tmp_path)
    publisher, subscriber = mesh.members
    messages = []
    subscriber.run(collect(subscriber.node, "count", messages))
    await asyncio.sleep(1)
    publisher.run(count_up(publisher.node))
    await asyncio.sleep(20)
    earlier, later = paths if first == "publisher" else paths[::-1]
    NEW.save(earlier, overwrite=True)
    await asyncio.sleep(apart)
    NEW.save(later, overwrite=True)
    await asyncio.sleep(8)
    assert messages[-1].value >= 2 * (apart + 26)
    gaps = [after.value - before.value - 1 for before, after in pairwise(messages)]
    assert [message.missed for message in messages[1:]] == gaps
    assert any(gaps) == (apart == 200)


@pytest.mark.parametrize("damage", ["missing", "empty", "half written", "unsafe"])
@simulated
async def test_a_file_without_another_secret_changes_nothing(world, tmp_path, damage):
    mesh, (path, _) = await start(world, tmp_path)
    if damage == "missing":
        path.unlink()
    elif damage == "unsafe":
        path.chmod(0o644)
    else:
        path.write_text("" if damage == "empty" else NEW.text()[:-20])
    await asyncio.sleep(20)
    await mesh.talk()
    assert not mesh.exits
    assert path.exists() == (damage != "missing")


@simulated
async def test_an_unsafe_new_secret_ends_the_old_one_and_is_used_once_it_is_safe(world, tmp_path, caplog):
    mesh, paths = await start(world, tmp_path, size=3)
    unsafe, changed, _ = mesh.members
    before = paths[0].stat()
    for path in paths[:2]:
        NEW.save(path, overwrite=True)
    paths[0].chmod(0o644)
    os.utime(paths[0], ns=(before.st_atime_ns, before.st_mtime_ns))
    for seconds in (3, 30):
        await asyncio.sleep(seconds)
        assert not unsafe.node.peers()
    assert caplog.text.count("chmod 600") == 1
    paths[0].chmod(0o600)
    await mesh.heals(5, [unsafe, changed])


@simulated
async def test_nodes_that_share_a_secret_object_all_follow_its_file(world, tmp_path):
    mesh = Mesh(world, "link")
    OLD.save(tmp_path / "secret")
    shared = Secret.load(tmp_path / "secret")
    staying = [await mesh.add(secret=shared) for _ in range(2)]
    removed = await mesh.add(secret=Secret(bytes(32)))
    await mesh.heals()
    await mesh.talk()
    NEW.save(tmp_path / "secret", overwrite=True)
    await asyncio.sleep(4)
    assert not any(removed.name in names(member) for member in staying)
    await mesh.talk(staying)


@simulated
async def test_running_nodes_that_pin_each_other_meet_through_a_seed(world, tmp_path):
    def pin(name, *others):
        (tmp_path / name).mkdir(exist_ok=True)
        for other in others:
            shutil.copy(tmp_path / f"{other}.key", tmp_path / name)

    def trust(name):
        return Pinned(tmp_path / name, CurveKeys.load(tmp_path / f"{name}.key"))

    for name in ("seed", "known", "new"):
        CurveKeys.generate().save(tmp_path / f"{name}.key")
    pin("seed", "known")
    pin("known", "seed")
    pin("new")
    mesh = Mesh(world, "routed")
    await mesh.start_seed(mesh.seed_hosts[0], trust=trust("seed"))
    for name in ("known", "new"):
        await mesh.add(trust=trust(name))
    await asyncio.sleep(8)
    pin("seed", "new")
    pin("known", "new")
    pin("new", "seed", "known")
    await mesh.heals(5)
