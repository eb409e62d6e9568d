"""A folder's watch reports every kind of change, also those behind symbolic links, which inotify does not report."""

import os
from pathlib import Path

import pytest

from covey.system.folder_watch import FolderWatch

pytestmark = pytest.mark.integration


def deploy(folder: Path, name: str) -> None:
    """Atomically replace `current` by another directory."""
    (folder / name).mkdir()
    os.symlink(name, folder / "next")
    os.replace(folder / "next", folder / "current")


async def test_every_kind_of_change_is_reported(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("covey.system.folder_watch._NOTIFIED_INTERVAL", 3600)
    folder = tmp_path / "folder"
    folder.mkdir()
    with FolderWatch(str(folder)) as watch:
        assert await watch.wait(60)
        assert not await watch.wait(1.1)  # From here on, only inotify causes a look.
        for change in (
            lambda: (folder / "a").write_text("1"),
            lambda: (folder / "a").write_text("2"),
            lambda: (folder / "a").rename(folder / "b"),
            (folder / "b").unlink,
            folder.rmdir,
            folder.mkdir,
            lambda: (folder / "c").write_text("3"),
        ):
            change()
            assert await watch.wait(60)


@pytest.mark.promise("pins")
async def test_symbolic_link_targets_are_watched(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("covey.system.folder_watch._NOTIFIED_INTERVAL", 3600)
    deploy(tmp_path, "first")
    (tmp_path / "target").write_text("1")
    os.symlink("../target", tmp_path / "first" / "linked")
    with FolderWatch(str(tmp_path / "current")) as watch:
        assert await watch.wait(60)
        assert not await watch.wait(1.1)
        (tmp_path / "new").write_text("22")
        os.replace(tmp_path / "new", tmp_path / "target")
        assert await watch.wait(60)
        deploy(tmp_path, "second")
        assert await watch.wait(60)
        (tmp_path / "second" / "one").write_text("1")
        assert await watch.wait(60)
