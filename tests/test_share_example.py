"""`examples/share.py` delivers the right bytes, or no file at all."""

import os
import random
import sys
from pathlib import Path

import pytest

import covey
from tests.waiting import until

pytestmark = pytest.mark.lan

EXAMPLE = str(Path(__file__).parents[1] / "examples" / "share.py")
SIZE = 12_345_678


class Cluster:
    """A sender whose link needs two seconds for the file, and some receivers."""

    def __init__(self, lan, folder, receivers=1):
        self.sender, *self.receivers = lan(hosts=receivers + 1).hosts
        self.sender.shell("tc qdisc add dev eth0 root tbf rate 50mbit burst 128k limit 1500k")
        self.folder = folder
        self.file = folder / "model.bin"
        self.file.write_bytes(random.Random(1).randbytes(SIZE))
        covey.Secret.generate().save(folder / "secret")
        self.env = {"COVEY_SECRET_FILE": str(folder / "secret")}

    async def share(self, *options):
        return await self.sender.start(
            [sys.executable, EXAMPLE, "share", str(self.file), *options], env=self.env
        )

    async def fetch(self, number=0, *options, prefix=()):
        command = [*prefix, sys.executable, EXAMPLE, "fetch", "model.bin", str(self.copy(number)), *options]
        return await self.receivers[number].start(command, env=self.env)

    def copy(self, number=0):
        return self.folder / f"copy-{number}"

    def parts(self, number=0):
        return [*self.folder.glob(f"copy-{number}.*.part")]

    async def has_begun(self, number=0):
        await until(lambda: any(part.stat().st_size for part in self.parts(number)), timeout=60)

    async def expect_copy(self, program, number=0):
        assert await program.wait(120) == 0, program.errors()
        assert self.copy(number).read_bytes() == self.file.read_bytes()
        assert not self.parts(number)


async def test_punctual_late_and_cut_off_receivers_get_the_file(lan, tmp_path):
    cluster = Cluster(lan, tmp_path, receivers=5)
    fetching = [await cluster.fetch(number) for number in range(4)]
    await cluster.share()
    await cluster.has_begun()
    cluster.receivers[0].cut(carrier=True)
    fetching.append(await cluster.fetch(4))
    for number in range(1, 5):
        await cluster.expect_copy(fetching[number], number)
    cluster.receivers[0].heal()
    await cluster.expect_copy(fetching[0])


async def test_a_changed_file_is_not_mixed_with_its_earlier_version(lan, tmp_path):
    cluster = Cluster(lan, tmp_path)
    cluster.sender.shell("tc qdisc change dev eth0 root tbf rate 5mbit burst 128k limit 300k")
    sharing = await cluster.share()
    fetching = await cluster.fetch()
    await cluster.has_begun()
    sharing.kill()
    cluster.file.write_bytes(random.Random(2).randbytes(SIZE // 4))
    cluster.sender.shell("tc qdisc del dev eth0 root")
    sharing = await cluster.share()
    await cluster.expect_copy(fetching)
    cluster.file.write_bytes(b"a third version")
    assert await sharing.wait() == 1
    assert "has changed" in sharing.errors()


async def test_a_full_disk_leaves_no_file_and_the_next_run_fetches_only_the_rest(lan, tmp_path):
    cluster = Cluster(lan, tmp_path)
    sharing = await cluster.share("--receivers", "1")
    fetching = await cluster.fetch(prefix=["prlimit", f"--fsize={10 << 20}"])
    assert await fetching.wait(120) == 1
    assert "error:" in fetching.errors()
    assert not cluster.copy().exists()
    await cluster.expect_copy(await cluster.fetch())
    assert await sharing.wait() == 0
    assert "2 of 2 MiB" in sharing.errors()


async def test_an_empty_file_arrives_and_an_unknown_name_times_out(lan, tmp_path):
    cluster = Cluster(lan, tmp_path)
    cluster.file.write_bytes(b"")
    fetching = await cluster.fetch(0, "--timeout", "0.1")
    assert await fetching.wait() == 1
    assert "no machine of this mesh shares model.bin" in fetching.errors()
    await cluster.share()
    await cluster.expect_copy(await cluster.fetch())


@pytest.mark.parametrize("create", [os.mkdir, os.mkfifo])
async def test_only_a_regular_file_is_replaced(lan, tmp_path, create):
    cluster = Cluster(lan, tmp_path)
    create(cluster.copy())
    fetching = await cluster.fetch(0, "--timeout", "0.1")
    assert await fetching.wait() == 2
    assert "regular file" in fetching.errors()


async def test_a_repeated_request_causes_no_warning(lan, tmp_path):
    cluster = Cluster(lan, tmp_path)
    # A block takes so long that the receiver asks again, and has finished before the second copy arrives.
    cluster.sender.shell("tc qdisc change dev eth0 root tbf rate 3mbit burst 16k limit 100k")
    cluster.file.write_bytes(random.Random(3).randbytes(2 << 20))
    sharing = await cluster.share("--receivers", "1")
    await cluster.expect_copy(await cluster.fetch())
    assert await sharing.wait() == 0
    assert "subscriber" not in sharing.errors()
