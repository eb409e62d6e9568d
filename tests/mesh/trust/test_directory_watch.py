"""Changes behind symbolic links, which inotify does not report. `test_pinned_mesh.py` covers other changes."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from covey.mesh.trust.directory_watch import DirectoryWatch


def deploy(folder: Path, name: str) -> None:
    """Atomically replace `current` by another directory."""
    (folder / name).mkdir()
    os.symlink(name, folder / "next")
    os.replace(folder / "next", folder / "current")


@pytest.mark.integration
async def test_symbolic_link_targets_are_watched(tmp_path: Path) -> None:
    deploy(tmp_path, "first")
    (tmp_path / "target").write_text("1")
    os.symlink("../target", tmp_path / "first" / "linked")
    notified = asyncio.Event()

    async def soon() -> None:
        async with asyncio.timeout(60):
            await notified.wait()
        notified.clear()

    async with DirectoryWatch(str(tmp_path / "current"), notified.set):
        (tmp_path / "new").write_text("22")
        os.replace(tmp_path / "new", tmp_path / "target")
        await soon()
        deploy(tmp_path, "second")
        await soon()
        (tmp_path / "second" / "one").write_text("1")
        await soon()
