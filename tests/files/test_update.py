"""An update of a folder that is in use, and its interruptions."""

import errno
import itertools
import os
import shutil
import sys
from contextlib import suppress
from types import SimpleNamespace

import msgspec
import pytest

from covey.errors import TransferError
from covey.files import journal, staging, state, update
from covey.files.worker import Stopped
from tests.files.trees import (
    NEW,
    OLD,
    Inline,
    Link,
    Transfer,
    deliver,
    leftovers,
    read_tree,
    restart,
    write_tree,
)

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="tests/platforms/windows covers Windows"),
    pytest.mark.usefixtures("without_flushes"),
]
FIRST = {
    "v1/a": b"1",
    "current": Link("v1"),
    "page": b"1.js",
    "1.js": b"1",
    "same": b"same",
    "was-file": b"1",
}
SECOND = {
    "v2/a": b"2",
    "current": Link("v2"),
    "page": b"2.js",
    "2.js": b"2",
    "same": b"same",
    "was-file/a": b"2",
}
FOREIGN = {"notes/mine": b"mine"}


class Crash(BaseException):
    pass


def crash_at_call(patch, number, names=("mkdir", "link", "symlink", "replace", "unlink", "rmdir", "chmod")):
    calls = itertools.count()

    def crashing(function):
        def call(*arguments, **options):
            if next(calls) >= number:  # A dead process makes no further call either.
                raise Crash
            return function(*arguments, **options)

        return call

    for name in names:
        patch.setattr(os, name, crashing(getattr(os, name)))


def before_first_step(monkeypatch, action):
    complete = update._complete

    def act_and_complete(*arguments):
        monkeypatch.setattr(update, "_complete", complete)
        action()
        return complete(*arguments)

    monkeypatch.setattr(update, "_complete", act_and_complete)


def crash_after_journal(new, inbox, monkeypatch):
    def crash():
        raise Crash

    before_first_step(monkeypatch, crash)
    with pytest.raises(Crash):
        deliver(new, inbox)


class Closing(Inline):
    """A worker that is closed at one of its steps."""

    def __init__(self, step):
        self.steps_left = step

    def note_progress(self):
        self.steps_left -= 1

    def tick(self):
        self.note_progress()
        if self.steps_left < 0:
            raise Stopped


@pytest.mark.integration
@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("end", ["crash", "close"])
def test_an_update_that_ends_at_any_step_leaves_one_version_by_the_next_start(
    tmp_path, monkeypatch, end, delete
):
    first = FIRST | ({"was-folder/deep/a": b"1"} if delete else {})
    second = SECOND | {"was-folder": Link("v2")}
    before = first | FOREIGN
    after = second if delete else second | FOREIGN | {"v1/a": b"1", "1.js": b"1"}
    old = write_tree(tmp_path / "old", first)
    new = write_tree(tmp_path / "new", second)
    new.chmod(0o750)
    for step in itertools.count():
        inbox = tmp_path / f"in{step}"
        deliver(old, inbox)
        write_tree(inbox / "data", FOREIGN)
        worker = Closing(step if end == "close" else 10**6)
        with monkeypatch.context() as patch, suppress(Crash, Stopped):
            if end == "crash":
                crash_at_call(patch, step)
            deliver(new, inbox, delete=delete, worker=worker)
            if worker.steps_left >= 0:
                break
        tree = read_tree(inbox / "data")
        assert all(content in (before.get(path), after.get(path), None) for path, content in tree.items())
        assert f"{tree['current'].target}/a" in tree
        assert tree["page"].decode() in tree
        if end == "close":
            assert tree in (before, after)
            assert "journal" not in leftovers(inbox)
        elif step % 2:  # Otherwise the next transfer settles it, as with a second receiver on the inbox.
            for again in itertools.count():
                with monkeypatch.context() as patch, suppress(Crash):
                    crash_at_call(patch, again * 3, ("replace", "unlink"))
                    restart(inbox)
                    break
            assert read_tree(inbox / "data") in (before, after)
        deliver(new, inbox, delete=delete)
        assert read_tree(inbox / "data") == after
        assert not leftovers(inbox) - {"temporary"}
    assert step > 20


def test_a_journal_takes_files_whose_numbers_have_128_bits(inbox, new, monkeypatch):
    lstat = os.lstat

    def lstat_of_refs(path):
        status = lstat(path)
        fields = {name: getattr(status, name) for name in dir(status) if name.startswith("st_")}
        return SimpleNamespace(**fields | {"st_ino": 0x600 << 64 | status.st_ino})

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", lstat_of_refs)
        deliver(new, inbox, delete=True)
    assert read_tree(inbox / "data") == NEW


def test_data_and_journal_are_flushed_before_the_first_step_and_folders_after_the_last(
    inbox, new, monkeypatch
):
    events = []
    for module in (staging, state, update):
        monkeypatch.setattr(module, "flush", lambda paths, *_: events.extend(map(os.path.basename, paths)))
    before_first_step(monkeypatch, lambda: events.append("steps"))
    deliver(new, inbox)
    position = events.index("steps")
    assert {b"changed", b"added", b"sub", b"new", b"temporary", b"data"} <= set(events[:position])
    assert set(events[position + 1 : position + 4]) == {b"data", b"sub", b"in"}


def test_folders_and_the_files_that_do_not_change_are_not_touched(inbox, new):
    write_tree(inbox / "data", {"sub/database": b"rows"})

    def identities():
        folders = [(inbox / "data" / name).stat().st_ino for name in (".", "sub", "dropped")]
        files = [(inbox / "data" / name).stat() for name in ("sub/database", "dropped/file", "same")]
        return folders, [(file.st_ino, file.st_ctime_ns) for file in files]

    shutil.copystat(inbox / "data/same", new / "same")
    before = identities()
    assert deliver(new, inbox).outcome == "updated"
    assert identities() == before


def test_a_replaced_file_is_freed_after_the_last_step(inbox, new, monkeypatch):
    names = []
    with (inbox / "data/sub/changed").open("rb") as file:
        monkeypatch.setattr(update, "flush", lambda *_: names.append(os.fstat(file.fileno()).st_nlink))
        deliver(new, inbox)
        assert (names[0], os.fstat(file.fileno()).st_nlink) == (1, 0)


def test_another_receiver_gets_blocks_before_and_after_the_update(inbox, new):
    with Transfer(new, inbox) as transfer:
        numbers = range(transfer.source.manifest.block_count)
        transfer.fetch()
        assert transfer.store.read(numbers) == transfer.source.read(numbers)
        transfer.store.commit()
        assert transfer.store.read(numbers) == transfer.source.read(numbers)


@pytest.mark.parametrize("delete", [False, True])
def test_what_is_written_in_the_moment_of_the_update_is_kept(inbox, new, monkeypatch, delete):
    late = {"late/file": b"1", "dropped/next": b"2", "dropped/file": b"3", "fresh/own": b"4"}
    before_first_step(monkeypatch, lambda: write_tree(inbox / "data", late | {"sub/changed": b"edited"}))
    deliver(write_tree(new, {"fresh/file": b"5"}), inbox, delete=delete)
    tree = read_tree(inbox / "data")
    (kept,) = (path for path in tree if path.startswith("sub/changed.kept-"))
    assert tree == NEW | late | {"fresh/file": b"5", kept: b"edited"}
    assert not leftovers(inbox)


def test_a_step_that_fails_is_reported_and_blocks_no_later_transfer(inbox, new, monkeypatch):
    def rename(source, target):
        if target.endswith(b"/added"):
            raise OSError(errno.EIO, "Input/output error")
        os.replace(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(update, "replace_file", rename)
        with pytest.raises(TransferError, match=r"only partly updated.*data/added': Input/output error"):
            deliver(new, inbox, delete=True)
    assert read_tree(inbox / "data") == OLD | {"sub/changed": b"newer", "empty": None}
    deliver(new, inbox, delete=True)
    assert (read_tree(inbox / "data"), leftovers(inbox)) == (NEW, set())


def test_a_file_of_another_account_in_a_sticky_folder_fails_before_any_step(inbox, new, monkeypatch):
    (inbox / "data/sub").chmod(0o1777)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(PermissionError, match="another account"):
        deliver(new, inbox)
    assert read_tree(inbox / "data") == OLD


@pytest.mark.parametrize("folder", ["data", "data/sub"])
@pytest.mark.parametrize("becomes_link", [False, True])
def test_a_folder_that_is_removed_after_a_crash_is_delivered_again(
    tmp_path, inbox, new, monkeypatch, folder, becomes_link
):
    crash_after_journal(new, inbox, monkeypatch)
    moved = (inbox / folder).rename(tmp_path / "moved")
    before = read_tree(moved)
    if becomes_link:
        (inbox / folder).symlink_to(moved)
    restart(inbox)
    assert (read_tree(moved), leftovers(inbox)) == (before, set())
    deliver(new, inbox, delete=True, force=becomes_link)
    assert read_tree(inbox / "data") == NEW


@pytest.mark.parametrize("delete", [False, True])
def test_a_name_in_another_case_replaces_the_old_one_only_with_delete(tmp_path, monkeypatch, delete):
    inbox = tmp_path / "in"
    deliver(write_tree(tmp_path / "old", {"readme": b"1"}), inbox)
    look_at = journal.look_at
    monkeypatch.setattr(journal, "look_at", lambda path: look_at(path.replace(b"README", b"readme")))
    new = write_tree(tmp_path / "new", {"README": b"2"})
    if not delete:
        with pytest.raises(TransferError, match="'data/README' collides"):
            deliver(new, inbox)
        return
    listings = []
    monkeypatch.setattr(
        update,
        "replace_file",
        lambda *paths: (listings.append(os.listdir(inbox / "data")), os.replace(*paths)),
    )
    deliver(new, inbox, delete=True)
    assert (listings, read_tree(inbox / "data")) == ([[]], {"README": b"2"})


@pytest.mark.parametrize(
    "moment", ["before the exchange", "after it", "between two renames", "after both", "damaged"]
)
def test_a_journal_of_version_1_loses_nothing(inbox, new, moment):
    target = write_tree(inbox / "data", FOREIGN)
    staged = write_tree(inbox / ".covey/data/new", NEW)
    fields = {"new_inode": staged.stat().st_ino, "obsolete": {b"same": (1, 2, 3)}, "linked": {}}
    (staged.parent / "journal").write_bytes(
        b"\xc1" if moment == "damaged" else msgspec.msgpack.encode(fields)
    )
    is_exchanged = moment in ("after it", "after both")
    if is_exchanged or moment == "between two renames":
        old = target.rename(staged.parent / "old")
    if is_exchanged:
        staged.rename(target)
    if moment == "after it":
        old.rename(staged)
    restart(inbox)
    kept = [read_tree(path) for path in inbox.glob("data.kept-*")]
    if is_exchanged:
        assert (read_tree(target), kept) == (NEW, [OLD | FOREIGN])
    else:
        assert (read_tree(target), kept) == (OLD | FOREIGN, [NEW] if moment == "damaged" else [])
    deliver(new, inbox, delete=True)
    assert (read_tree(target), leftovers(inbox)) == (NEW, set())
