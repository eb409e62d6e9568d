"""What a second transfer reads at each end."""

import mmap
import os
import shutil
import sys
import time
from pathlib import Path

import pytest

from covey.errors import TransferError
from covey.files import known_hashes, source, store
from covey.system.file_systems import has_true_times
from covey.system.own_folders import STATE_VARIABLE
from tests.files.trees import OLD, Transfer, deliver, read_tree, restart, write_tree

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux remembers hashes"),
    pytest.mark.usefixtures("without_flushes"),
]
FILES = "dropped/file", "same", "sub/changed"
EVERYTHING = {f"{root}/{name}" for root in ("old", "in/data") for name in FILES}


@pytest.fixture
def caches(tmp_path, monkeypatch):
    """The sender's folder of caches."""
    monkeypatch.setenv(STATE_VARIABLE, str(tmp_path / "state"))
    return tmp_path / "state/hashes"


@pytest.fixture
def send(tmp_path, inbox, caches, monkeypatch):
    """Send `OLD` again, and return the files that were hashed. All files count as old, and their times as true."""
    monkeypatch.setattr(known_hashes, "_MIN_AGE", 0)
    monkeypatch.setattr(known_hashes, "has_true_times", lambda _: True)
    monkeypatch.setattr(known_hashes, "flush", lambda *_: None)
    hashed = set()
    hash_file = source.hash_file

    def note_and_hash(path, *arguments, **options):
        hashed.add(os.path.relpath(os.fsdecode(path), tmp_path))
        return hash_file(path, *arguments, **options)

    for module in (source, store):
        monkeypatch.setattr(module, "hash_file", note_and_hash)

    def send(**options):
        hashed.clear()
        deliver(tmp_path / "old", inbox, **options)
        time.sleep(0.011)  # The clock of a file system must tick before the test's next write.
        return set(hashed)

    return send


def test_each_end_reads_only_what_has_changed_unless_it_is_forced(tmp_path, inbox, send):
    assert (send(), send()) == (EVERYTHING, set())
    write_tree(tmp_path / "old", {"same": b"other"})
    assert (send(), send(), send()) == ({"old/same"}, {"in/data/same"}, set())
    assert (send(force=True), send()) == (EVERYTHING, set())
    assert read_tree(inbox / "data") == OLD | {"same": b"other"}


@pytest.mark.parametrize("end", ["old", "in/data"])
def test_an_edit_that_keeps_size_and_time_is_noticed(tmp_path, inbox, send, end):
    send()
    file = tmp_path / end / "same"
    before = file.stat().st_mtime_ns
    file.write_bytes(b"SAME")
    os.utime(file, ns=(before, before))
    if end == "old":
        send()
    else:
        with pytest.raises(TransferError, match="--force"):
            send()
    assert (inbox / "data/same").read_bytes() == b"SAME"


@pytest.mark.parametrize(
    ("name", "value"),
    [("_MIN_AGE", 3600 * 10**9), ("has_true_times", lambda _: False), ("_SECOND", 1)],
    ids=["recent", "another file system", "whole seconds"],
)
def test_times_that_cannot_be_trusted_are_not(send, monkeypatch, name, value):
    monkeypatch.setattr(known_hashes, name, value)
    assert (send(), send()) == (EVERYTHING, EVERYTHING)


@pytest.mark.integration
@pytest.mark.parametrize("is_on_tmpfs", [False, True])
def test_a_write_through_a_mapping_is_noticed(tmp_path, caches, mount, monkeypatch, is_on_tmpfs):
    monkeypatch.setattr(known_hashes, "_MIN_AGE", 0)
    folder = write_tree(tmp_path / "mapped", {})
    if is_on_tmpfs:
        mount("-t", "tmpfs", "tmpfs", folder)
        assert not has_true_times(os.fsencode(folder))
    write_tree(folder, {"table": b"0"})
    with (folder / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as table:
        for value in (b"1", b"2"):
            table[:] = value
            deliver(folder, tmp_path / "in")
            assert read_tree(tmp_path / "in/data") == {"table": value}
            time.sleep(0.011)


@pytest.mark.parametrize(
    "damage",
    [
        Path.unlink,
        lambda file: file.write_bytes(file.read_bytes()[:-9]),
        lambda file: file.write_bytes(file.read_bytes()[:-1] + bytes([file.read_bytes()[-1] ^ 1])),
        lambda file: (file.unlink(), file.mkdir()),
    ],
    ids=["missing", "short", "one bit", "unwritable"],
)
def test_a_damaged_cache_only_costs_time(inbox, caches, send, damage):
    send()
    for file in (*caches.iterdir(), inbox / ".covey/data/hashes"):
        damage(file)
    assert send() == EVERYTHING
    assert read_tree(inbox / "data") == OLD


def test_a_block_that_differs_from_its_remembered_hash_discards_the_cache(tmp_path, inbox, send, monkeypatch):
    send()
    with Transfer(tmp_path / "old", inbox) as transfer, monkeypatch.context() as patch:
        patch.setattr(known_hashes, "read_blocks", lambda *_, **__: b"damaged")
        transfer.source.read([0])
        transfer.store.read([0])
        transfer.finish()
    assert send() == EVERYTHING


def test_a_cache_expires_once_its_tree_is_gone(tmp_path, inbox, caches, send):
    def remaining_after(days):
        files = [*caches.iterdir(), *inbox.glob(".covey/data/hashes")]
        for file in files:
            os.utime(file, (time.time() - days * 86400,) * 2)
        source.Source(write_tree(tmp_path / "empty", {}), follow_links=False).scan(lambda: None)
        restart(inbox)
        return sum(file.exists() for file in files)

    send()
    assert remaining_after(8) == 2
    shutil.rmtree(tmp_path / "old")
    shutil.rmtree(inbox / "data")
    assert (remaining_after(6), remaining_after(8)) == (2, 0)


def test_no_cache_is_written_into_the_source(tmp_path, send, monkeypatch):
    monkeypatch.setenv(STATE_VARIABLE, str(tmp_path / "old/state"))
    send()
    assert read_tree(tmp_path / "old") == OLD


@pytest.mark.parametrize("changed", ["same", "sub/new"])
def test_a_quiet_source_that_changes_while_it_is_hashed_is_refused(tmp_path, send, monkeypatch, changed):
    monkeypatch.setattr(known_hashes, "_CLOCK_LAG", 0)
    write_tree(tmp_path / "old", {"same": b"SAME"})
    time.sleep(0.011)
    hash_file = source.hash_file

    def change_and_hash(*arguments, **options):
        write_tree(tmp_path / "old", {changed: b"other"})
        return hash_file(*arguments, **options)

    monkeypatch.setattr(source, "hash_file", change_and_hash)
    with pytest.raises(TransferError, match=f"{changed}' has changed while it was read"):
        send()
