"""Portable file operations."""

import errno
import os
import sys
import threading
from pathlib import Path

import pytest

from covey.errors import KeyFileError
from covey.system import files
from covey.system.files import locked, replace_file
from tests.marks import not_on_windows


def test_a_lock_lets_one_writer_in_at_a_time(tmp_path: Path) -> None:
    order: list[str] = []
    waits = threading.Event()

    def second() -> None:
        waits.set()
        with locked(str(tmp_path)):
            order.append("second")

    with locked(str(tmp_path)):
        other = threading.Thread(target=second)
        other.start()
        waits.wait()
        order.append("first")
    other.join()
    assert order == ["first", "second"]


def test_a_folder_that_is_missing_cannot_be_locked(tmp_path: Path) -> None:
    with pytest.raises(KeyFileError, match="no such file"), locked(str(tmp_path / "nowhere")):
        pass


def test_replacing_an_open_file_is_retried_on_windows(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    real, refusals = os.replace, [PermissionError(13, "used by another process")] * 3

    def replace(source: str, target: str) -> None:
        if refusals:
            raise refusals.pop()
        real(source, target)

    source, target = tmp_path / "new", tmp_path / "old"
    source.write_text("new")
    target.write_text("old")
    monkeypatch.setattr(os, "replace", replace)
    monkeypatch.setattr(files.sys, "platform", "win32")  # type: ignore[attr-defined]
    replace_file(str(source), str(target))
    assert target.read_text() == "new"
    assert refusals == []


def test_files_are_written_in_place_without_pwritev(tmp_path: Path) -> None:
    descriptor = os.open(tmp_path / "f", os.O_RDWR | os.O_CREAT | files.BINARY)
    assert files.write_at(descriptor, [b"012345\n"], 0) == 7
    assert files._write_first(descriptor, [b"ab", b"c"], 2) == 2
    os.close(descriptor)
    assert (tmp_path / "f").read_bytes() == b"01ab45\n"


def test_replacing_is_not_retried_on_other_systems(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def replace(*_: str) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(os, "replace", replace)
    with pytest.raises(PermissionError):
        replace_file("a", "b")


@pytest.mark.parametrize("has_it", [True, False])
@not_on_windows("Windows has no `fcntl`")
def test_macos_uses_full_fsync(has_it: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    import fcntl

    done: list[str] = []

    def control(_: int, command: int) -> None:
        if not has_it:
            raise OSError(errno.ENOTSUP, "not on this file system")
        done.append(f"command {command}")

    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: done.append("fsync"))
    with (tmp_path / "key").open("w") as file:
        files.sync_file(file.fileno())
    assert done == ["command 51" if has_it else "fsync"]
