"""What a receiver never loses or damages."""

import os
import shutil
import stat
import sys
import tempfile
import tracemalloc
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from covey.errors import TransferError
from covey.files import changes, staging, state
from covey.files.wire import Change
from tests.files.trees import (
    MIB,
    NEW,
    OLD,
    Link,
    Transfer,
    deliver,
    leftovers,
    noise,
    read_tree,
    restart,
    write_tree,
)
from tests.properties import max_examples

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="tests/platforms/windows covers Windows"),
    pytest.mark.usefixtures("without_flushes"),
]


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


# -- what is transferred


def test_an_interrupted_transfer_continues_and_a_second_moves_only_changes(tmp_path):
    source = write_tree(tmp_path / "source", {"big": noise(3 * MIB) + bytes(MIB), "small": b"1"})
    inbox = tmp_path / "in"
    with Transfer(source, inbox) as transfer:
        assert transfer.lacking == [0, 1, 2, 4]
        transfer.fetch(2)
    assert not (inbox / "data").exists()
    with Transfer(source, inbox) as transfer:
        assert transfer.lacking == [2, 4]
        transfer.finish()
    (source / "small").rename(source / "tiny")
    with (source / "big").open("r+b") as file:
        file.write(b"changed")
    with Transfer(source, inbox, delete=True) as transfer:
        assert transfer.lacking == [0]
        transfer.finish()
    assert read_tree(inbox / "data") == read_tree(source)


def test_a_source_that_changes_during_the_transfer_is_not_stored(inbox, new):
    with Transfer(new, inbox) as transfer:
        (new / "added").write_bytes(b"ADDED")
        with pytest.raises(TransferError, match="'data/added' has changed at the sender"):
            transfer.finish()
    assert read_tree(inbox / "data") == OLD


def test_a_file_and_a_folder_replace_each_other(tmp_path, inbox, new):
    file = tmp_path / "file"
    file.write_bytes(b"1")
    with pytest.raises(TransferError, match=r"'data' is a folder on that machine.*--delete"):
        deliver(file, inbox, force=True)
    for content in (b"1", b"22"):
        file.write_bytes(content)
        assert deliver(file, inbox, delete=True).outcome == "updated"
        assert (inbox / "data").read_bytes() == content
    deliver(new, inbox)
    assert (read_tree(inbox / "data"), leftovers(inbox)) == (NEW, set())


def test_equal_content_is_unchanged_but_gets_the_new_times(tmp_path, inbox):
    os.utime(tmp_path / "old/same", (5, 5))
    assert deliver(tmp_path / "old", inbox).outcome == "unchanged"
    assert (inbox / "data/same").stat().st_mtime == 5


def test_memory_does_not_grow_with_the_size_of_a_file(tmp_path):
    with (tmp_path / "big").open("wb") as file:
        for _ in range(15):
            file.write(b"x" * MIB)
    tracemalloc.start()
    try:
        deliver(tmp_path / "big", tmp_path / "in")
        assert tracemalloc.get_traced_memory()[1] < 4 * MIB
    finally:
        tracemalloc.stop()


# -- files that are not the sender's


def test_files_that_the_source_lacks_stay_and_are_counted(inbox, new):
    with Transfer(new, inbox) as transfer:
        write_tree(inbox / "data", {"sub/during": b"during"})
        verdict = transfer.finish()
    assert (verdict.kept, verdict.deleted) == (2, 0)
    assert read_tree(inbox / "data") == OLD | NEW | {"sub/during": b"during"}
    verdict = deliver(new, inbox, delete=True)
    assert (verdict.outcome, verdict.kept, verdict.deleted) == ("updated", 0, 2)
    assert read_tree(inbox / "data") == NEW


@pytest.mark.parametrize("when", ["before", "during"])
@pytest.mark.parametrize("path", ["sub/changed", "added", "same"])
def test_a_changed_or_foreign_file_fails_the_machine_and_is_named(inbox, new, path, when):
    def edit_and_finish():
        if when == "before":
            (inbox / "data" / path).write_bytes(b"the user's own")
        with Transfer(new, inbox, delete=True) as transfer:
            (inbox / "data" / path).write_bytes(b"the user's own")
            transfer.finish()

    with pytest.raises(TransferError, match=f"'data/{path}' was changed.*--force"):
        edit_and_finish()
    assert read_tree(inbox / "data") == OLD | {path: b"the user's own"}
    deliver(new, inbox, delete=True, force=True)
    assert read_tree(inbox / "data") == NEW


@pytest.mark.parametrize("path", ["sub/changed", "added"])
def test_a_fresh_listing_does_not_hide_a_conflict(inbox, new, path):
    with Transfer(new, inbox) as transfer:
        transfer.store._fresh_until = float("inf")
        (inbox / "data" / path).write_bytes(b"the user's own")
        with pytest.raises(TransferError, match=f"'data/{path}' was changed.*--force"):
            transfer.finish()


def test_force_does_not_store_a_shared_file_that_was_changed_meanwhile(inbox, new):
    with Transfer(new, inbox, force=True) as transfer:
        (inbox / "data/same").write_bytes(b"not the same")
        with pytest.raises(TransferError, match="'data/same' was changed on that machine during"):
            transfer.finish()


def test_an_edit_that_keeps_size_and_time_is_a_conflict(inbox, new):
    file = inbox / "data/same"
    time = file.stat().st_mtime_ns
    file.write_bytes(b"SAME")
    os.utime(file, ns=(time, time))
    with pytest.raises(TransferError, match="--force"):
        deliver(new, inbox)


def test_equal_content_is_no_conflict_and_is_updated_later(tmp_path, new):
    write_tree(tmp_path / "in/data", OLD)
    assert deliver(write_tree(tmp_path / "old", OLD), tmp_path / "in").outcome == "unchanged"
    assert deliver(new, tmp_path / "in").outcome == "updated"


def test_a_kept_file_of_an_earlier_transfer_still_counts_as_written_by_covey(inbox, new):
    deliver(new, inbox)
    assert deliver(write_tree(new, {"dropped/file": b"back"}), inbox).outcome == "updated"


def test_a_file_that_was_set_back_to_an_earlier_version_is_a_conflict(inbox, new):
    deliver(new, inbox)
    write_tree(inbox / "data", {"sub/changed": OLD["sub/changed"]})
    with pytest.raises(TransferError, match="--force"):
        deliver(new, inbox)


def test_delete_is_refused_with_an_empty_source(tmp_path, inbox):
    with pytest.raises(TransferError, match="empty"):
        deliver(write_tree(tmp_path / "unmounted", {"disk": None}), inbox, delete=True, force=True)
    assert read_tree(inbox / "data") == OLD


@pytest.mark.integration
@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("place", ["sub/a mount", "dropped/a mount", "empty"])
def test_a_mount_survives_an_update_with_its_contents(tmp_path, inbox, new, mount, delete, place):
    shared = write_tree(tmp_path / "shared", {"precious": b"1"})
    (inbox / "data" / place).mkdir()
    mount("--bind", shared, inbox / "data" / place)
    for outcome in ("updated", "unchanged"):
        assert deliver(new, inbox, delete=delete, force=True).outcome == outcome
    expected = (NEW if delete else OLD | NEW) | {f"{place}/precious": b"1"}
    expected.pop(place, None)
    assert read_tree(inbox / "data") == expected


@pytest.mark.integration
@pytest.mark.parametrize("place", ["data", "data/sub", "data/sub/changed"])
def test_a_change_in_a_mount_fails_before_anything_has_changed(inbox, new, mount, place):
    mount("--bind", inbox / place, inbox / place)
    with pytest.raises(TransferError, match=f"'{place}' is a mount point"):
        deliver(new, inbox)
    assert read_tree(inbox / "data") == OLD


@pytest.mark.parametrize("dry_run", [False, True])
def test_an_inbox_that_has_vanished_is_not_created_again(inbox, new, dry_run):
    store = Transfer(new, inbox, dry_run=dry_run).store
    shutil.rmtree(inbox)
    with pytest.raises(TransferError, match="has been unmounted or removed"):
        store.preview() if dry_run else store.state.try_lock()
    assert not inbox.exists()


def test_a_file_that_nfs_keeps_for_a_reader_is_left_alone(tmp_path, inbox):
    write_tree(inbox / "data", {"sub/.nfs" + "0" * 24: b"old"})
    verdict = deliver(tmp_path / "old", inbox, delete=True)
    assert (verdict.outcome, verdict.kept) == ("unchanged", 0)


def test_a_dry_run_lists_the_changes_and_writes_nothing(inbox, new):
    (new / "same").chmod(0o755)
    before = read_tree(inbox)
    verdict = Transfer(new, inbox, delete=True, dry_run=True).store.preview()
    assert (verdict.outcome, verdict.deleted) == ("outdated", 1)
    assert verdict.changes == (
        Change("add", "data/added"),
        Change("delete", "data/dropped"),
        Change("delete", "data/dropped/file"),
        Change("add", "data/empty"),
        Change("replace", "data/latest"),
        Change("mode", "data/same"),
        Change("replace", "data/sub/changed"),
    )
    assert read_tree(inbox) == before


# -- where a sender may write


@pytest.mark.promise("files")
@pytest.mark.parametrize(
    "link", ["data", "data/sub", "data/sub/changed", ".covey/data/new", ".covey/data/new/sub"]
)
def test_no_link_on_the_receiver_is_followed(tmp_path, new, link):
    outside = write_tree(tmp_path / "outside", {"changed": b"outside", "other": b"1"})
    inbox = write_tree(tmp_path / "in", {link: Link(str(outside))})
    deliver(new, inbox, delete=True, force=True)
    assert read_tree(outside) == {"changed": b"outside", "other": b"1"}
    assert read_tree(inbox / "data") == NEW


@pytest.mark.promise("files")
def test_modes_are_copied_without_special_bits_and_no_folder_is_widened(inbox, new):
    for name, mode in {"added": 0o6777, "empty": 0o1777, "sub": 0o777, ".": 0o750}.items():
        (new / name).chmod(mode)
    for name, mode in {"sub": 0o700, "dropped": 0o510, ".": 0o775}.items():
        (inbox / "data" / name).chmod(mode)
    names = "added", "empty", "sub", "dropped", "."
    for _ in range(2):
        assert deliver(new, inbox).narrower == ("data/sub",)
        assert [mode_of(inbox / "data" / name) for name in names] == [0o755, 0o755, 0o700, 0o510, 0o770]
    verdict = deliver(new, inbox, force=True)
    assert (verdict.outcome, verdict.narrower) == ("updated", ())
    assert [mode_of(inbox / "data" / name) for name in names] == [0o755, 0o755, 0o755, 0o510, 0o770]


def test_a_source_in_the_inbox_of_its_own_machine_is_left_alone(tmp_path):
    source = write_tree(tmp_path / "in/data", NEW)
    (source / "added").chmod(0o664)
    assert deliver(source, tmp_path / "in").outcome == "unchanged"
    assert mode_of(source / "added") == 0o664


def test_a_link_that_the_system_only_pretends_to_create_fails_the_machine(inbox, new, monkeypatch):
    monkeypatch.setattr(os, "symlink", lambda *_: None)
    with pytest.raises(TransferError, match=r"cannot create the link 'data/latest'.*--follow-links"):
        deliver(new, inbox)
    assert read_tree(inbox / "data") == OLD


@pytest.mark.parametrize(
    ("folder", "delete", "fails"),
    [
        ("data", False, True),
        ("data/sub", False, True),
        ("data/dropped", False, False),
        ("data/dropped", True, True),
        ("data/cache", True, False),
    ],
)
def test_a_read_only_folder_fails_the_machine_only_if_files_of_the_source_change_there(
    inbox, new, monkeypatch, folder, delete, fails
):
    before = read_tree(write_tree(inbox / "data", {"cache/file": b"1"}))
    # The tests may run as root, whom no mode stops.
    monkeypatch.setattr(
        os, "access", lambda path, mode: path != os.fsencode(inbox / folder) or not mode & os.W_OK
    )
    if fails:
        with pytest.raises(TransferError, match=f"may not write to '{folder}'"):
            deliver(new, inbox, delete=delete)
        assert read_tree(inbox / "data") == before
    else:
        assert deliver(new, inbox, delete=delete).kept == (1 if delete else 2)
        assert read_tree(inbox / "data") == (NEW if delete else OLD | NEW) | {"cache/file": b"1"}


@pytest.mark.parametrize("delete", [False, True])
def test_a_folder_that_the_receiver_cannot_list_stays(inbox, new, monkeypatch, delete):
    write_tree(inbox / "data", {"private/file": b"1"})
    monkeypatch.setattr(os, "access", lambda path, _: not path.endswith(b"/private"))
    assert deliver(new, inbox, delete=delete).outcome == "updated"
    assert (inbox / "data/private/file").exists()


@pytest.mark.skipif(sys.platform != "linux", reason="folders of other systems always pass on their group")
@pytest.mark.parametrize("folder", [".", "data/sub"])
def test_new_files_get_the_group_of_a_folder_that_has_become_setgid(inbox, new, folder):
    # An account may have no second group, so the bit shows what is inherited.
    (inbox / folder).chmod(0o2755)
    deliver(write_tree(new, {"sub/deep/file": b"1"}), inbox)
    assert mode_of(inbox / "data/sub/deep") == 0o2755
    assert read_tree(inbox / "data") == OLD | NEW | {"sub/deep/file": b"1"}
    assert sorted(os.listdir(inbox)) == [".covey", "data"]


@pytest.mark.parametrize(
    "tree", [{"A": b"1", "a": b"2"}, {"A": None, "a": None}, {"A": b"1", "a": Link("A")}]
)
def test_names_that_the_file_system_confuses_fail_clearly(tmp_path, monkeypatch, tree):
    monkeypatch.setattr(
        staging.Staging, "_place", lambda self, path: os.path.join(self._state.new, path.lower())
    )
    with pytest.raises(TransferError, match="'data/a' collides"):
        deliver(write_tree(tmp_path / "source", tree), tmp_path / "in")
    assert not (tmp_path / "in/data").exists()


@pytest.mark.parametrize("name", ["..\\up", "C:evil", "file:stream", "NUL.txt", "dot."])
def test_windows_refuses_names_that_mean_something_else_there(tmp_path, monkeypatch, name):
    monkeypatch.setattr(changes, "IS_WINDOWS", True)
    monkeypatch.setattr("covey.system.file_names.IS_WINDOWS", True)
    with pytest.raises(TransferError, match="does not permit the name"):
        deliver(write_tree(tmp_path / "source", {name: b"1"}), tmp_path / "in")


# -- room and locks


@pytest.mark.integration
def test_a_transfer_leaves_a_reserve_also_if_the_disk_fills_later(tmp_path, mount):
    inbox = tmp_path / "in"
    inbox.mkdir()
    mount("-t", "tmpfs", "-o", "size=4m", "tmpfs", inbox)
    source = tmp_path / "source"
    source.write_bytes(noise(4_100_000))
    with pytest.raises(
        OSError, match=r"it needs 4.1 MB, but only 4.2 MB are free, of which 210 kB must stay free"
    ):
        deliver(source, inbox)
    source.write_bytes(noise(2 * MIB))
    with Transfer(source, inbox) as transfer:
        (inbox / "other").write_bytes(noise(2 * MIB - 20_000))
        with pytest.raises(OSError, match="its disk is full"):
            transfer.fetch()
    assert shutil.disk_usage(inbox).free > 200_000


@pytest.mark.integration
def test_a_disk_without_its_reserve_takes_an_update_that_frees_room(tmp_path, mount):
    inbox = write_tree(tmp_path / "in", {})
    mount("-t", "tmpfs", "-o", "size=4m", "tmpfs", inbox)
    source = write_tree(tmp_path / "source", {"big": noise(MIB)})
    deliver(source, inbox)
    (inbox / "other").write_bytes(noise(shutil.disk_usage(inbox).free - 60_000))
    with pytest.raises(OSError, match="its disk is full"):
        deliver(write_tree(tmp_path / "more", {"small": b"1"}), inbox)
    deliver(write_tree(source, {"big": b"22"}), inbox)
    assert read_tree(inbox / "data") == {"big": b"22"}
    assert shutil.disk_usage(inbox).free > MIB


@pytest.mark.integration
def test_a_file_system_without_a_size_is_not_full(tmp_path, new, mount):
    inbox = write_tree(tmp_path / "in", {})
    mount("-t", "ramfs", "ramfs", inbox)
    assert deliver(new, inbox).outcome == "updated"


def test_a_partial_version_expires_unless_it_is_in_use(inbox, new):
    def is_partial_after_tidying(days):
        then = (inbox / "data").stat().st_mtime - days * 86400
        os.utime(inbox / ".covey/data/lock", (then, then))
        restart(inbox)
        return bool(leftovers(inbox))

    with Transfer(new, inbox):
        assert not state.State(os.fsencode(inbox), b"data").try_lock()
        assert is_partial_after_tidying(8)
    assert is_partial_after_tidying(6)
    assert not is_partial_after_tidying(8)
    assert read_tree(inbox / "data") == OLD


# -- any two trees

NAMES = st.sampled_from(["a", "b", "ü\n"])
LEAVES = st.sampled_from([b"", b"1", b"2", bytes(3), Link("a"), Link("b/a")])
TREES = st.dictionaries(
    NAMES, st.recursive(LEAVES, lambda inner: st.dictionaries(NAMES, inner), max_leaves=5)
)


def flat(tree, prefix=""):
    entries = {}
    for name, content in tree.items():
        is_folder = isinstance(content, dict)
        entries |= (
            flat(content, f"{prefix}{name}/")
            if is_folder and content
            else {prefix + name: None if is_folder else content}
        )
    return entries


@pytest.mark.integration
@seed(1)
@max_examples(100)
@given(TREES, TREES, TREES, st.booleans(), st.booleans(), st.booleans())
def test_a_transfer_stores_the_source_or_changes_nothing(old, interrupted, new, is_foreign, delete, force):
    old, interrupted, new = map(flat, (old, interrupted, new))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        inbox = folder / "in"
        if is_foreign:
            write_tree(inbox / "data", old)
        else:
            deliver(write_tree(folder / "old", old), inbox)
        with (
            suppress(TransferError),
            Transfer(write_tree(folder / "first", interrupted), inbox, force=True) as first,
        ):
            first.fetch(2)
        try:
            deliver(write_tree(folder / "new", new), inbox, delete=delete, force=force)
        except TransferError:
            assert read_tree(inbox / "data") == old
            assert not (
                delete
                and any(isinstance(content, bytes) for content in new.values())
                and (force or not is_foreign)
            )
            return
        tree = read_tree(inbox / "data")
        assert all(tree.get(path) == content for path, content in new.items())
        assert not delete or tree == new
        for path, content in old.items():
            is_replaced = any(f"{other}/".startswith(f"{path}/") for other in new)
            may_be_lost = force or not is_foreign if is_replaced else delete
            assert content is None or may_be_lost or tree.get(path) == content
        assert not leftovers(inbox)


@pytest.mark.parametrize("has_backup", [False, True])
def test_a_mode_changes_in_place_unless_a_backup_shares_the_file(tmp_path, has_backup):
    source = write_tree(tmp_path / "source", {"sub/file": b"1"}) / "sub/file"
    source.chmod(0o600)
    deliver(tmp_path / "source", tmp_path / "in")
    stored = tmp_path / "in/data/sub/file"
    if has_backup:
        os.link(stored, tmp_path / "backup")
    source.chmod(0o644)
    os.utime(source, (5, 5))
    with stored.open("rb") as opened:
        assert deliver(tmp_path / "source", tmp_path / "in").outcome == "updated"
        assert stat.S_IMODE(os.fstat(opened.fileno()).st_mode) == (0o600 if has_backup else 0o644)
    assert (mode_of(stored), stored.stat().st_mtime) == (0o644, 5)


def test_force_replaces_a_file_that_the_receiver_cannot_read(inbox, new, monkeypatch):
    def deny(*_):
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("covey.files.store.hash_file", deny)
    with pytest.raises(PermissionError):
        deliver(new, inbox)
    deliver(new, inbox, force=True, delete=True)
    assert read_tree(inbox / "data") == NEW
