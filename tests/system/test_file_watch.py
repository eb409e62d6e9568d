"""One thread watches all files, and reports a change only once the file is complete."""

import errno
import os
import subprocess
import sys
import threading
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from covey.system.file_watch import FileWatch
from tests.simulation import simulated
from tests.waiting import until


def write_in_place(path):
    before = path.stat()
    with path.open("r+") as file:
        file.write("new")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def replace(path):
    path.with_name("next").write_text("new")
    path.with_name("next").replace(path)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no time of the last change")
@pytest.mark.parametrize(
    "change",
    [
        write_in_place,
        replace,
        os.unlink,
        lambda path: path.chmod(0o400),
        lambda path: os.unlink(f"{path}.link"),
    ],
    ids=["in place", "replaced", "deleted", "mode", "link count"],
)
async def test_only_a_change_is_reported(tmp_path, change):
    path = tmp_path / "file"
    path.write_text("old")
    os.link(path, f"{path}.link")
    with FileWatch([str(path)], 0.01, settle_time=0.01) as watch:
        assert await watch.wait(60)
        assert not await watch.wait(0.05)
        change(path)
        assert await watch.wait(60)


async def test_all_watches_share_one_thread_that_ends_with_them(tmp_path):
    def count():
        return sum(thread.name == "covey file watcher" for thread in threading.enumerate())

    with ExitStack() as stack:
        for name in "abc":
            assert await stack.enter_context(FileWatch([str(tmp_path / name)], 3600)).wait(60)
        await until(lambda: count() == 1)
    await until(lambda: count() == 0)


@pytest.mark.parametrize("has_other_change", [False, True])
@simulated
async def test_a_file_that_is_being_written_waits_but_hides_no_other(world, tmp_path, has_other_change):
    with FileWatch([str(tmp_path)], 0.5) as watch:
        await watch.wait()
        if has_other_change:
            (tmp_path / "key").touch()
        reports = 0
        for size in range(50):
            (tmp_path / "growing").write_bytes(bytes(size))
            reports += await watch.wait(0.1)
        assert bool(reports) == has_other_change
        (tmp_path / "growing").write_text("complete")
        assert await watch.wait(1)
        assert not await watch.wait(60)
        watch.report_again()
        assert await watch.wait(1)


@simulated
async def test_a_lack_of_descriptors_is_no_change(world, tmp_path, monkeypatch):
    with FileWatch([str(tmp_path)], 0.5) as watch:
        await watch.wait()
        with monkeypatch.context() as patch:
            patch.setattr(os, "listdir", Mock(side_effect=OSError(errno.EMFILE, "too many open files")))
            (tmp_path / "key").touch()
            assert not await watch.wait(5)
        assert await watch.wait(1)


FORKING = """
import asyncio, os, sys, threading
from covey.system.file_watch import FileWatch

async def notices(name):
    with FileWatch([name], 0.01) as watch:
        await watch.wait()
        os.mkdir(name)
        return await watch.wait(60)

async def main():
    with FileWatch(["parent"], 0.01) as watch:
        await watch.wait()
        if os.fork() == 0:
            os._exit(0 if asyncio.run(notices("child")) else 1)
        assert os.wait()[1] == 0
        os.mkdir("parent")
        assert await watch.wait(60)

asyncio.run(main())
"""


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
def test_a_forked_child_has_its_own_thread(tmp_path):
    subprocess.run([sys.executable, "-W", "ignore", "-c", FORKING], cwd=tmp_path, check=True, timeout=100)
