"""What a receiver never loses or damages."""

import errno
import itertools
import os
import shutil
import stat
import subprocess
import sys
import tempfile
import tracemalloc
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from covey.errors import TransferError
from covey.files import changes, staging, state, store, swap
from covey.files.wire import Change
from tests.conftest import missing
from tests.files.trees import MIB, Link, Transfer, deliver, noise, read_tree, write_tree
from tests.lan import is_isolated
from tests.properties import max_examples

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="tests/platforms/windows covers Windows")
OLD = {"same": b"same", "sub/changed": b"old", "dropped/file": b"dropped", "latest": Link("same")}
NEW = {"same": b"same", "sub/changed": b"newer", "added": b"added", "latest": Link("added"), "empty": None}


@pytest.fixture(autouse=True)
def _without_flushes(monkeypatch):
    """Keep the tests fast on a busy disk. One test checks the order of the flushes."""
    for module in (staging, state, swap):
        monkeypatch.setattr(module, "flush", lambda *_: None)


@pytest.fixture(params=["exchange", "two renames", "no hard links"])
def file_system(request, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError(errno.EPERM, "not permitted")

    if request.param != "exchange":
        monkeypatch.setattr(swap, "exchange", lambda *_: False)
    if request.param == "no hard links":
        monkeypatch.setattr(os, "link", refuse)
    return request.param


@pytest.fixture
def inbox(tmp_path):
    """An inbox in which covey has stored `OLD`."""
    deliver(write_tree(tmp_path / "old", OLD), tmp_path / "in")
    return tmp_path / "in"


@pytest.fixture
def new(tmp_path):
    return write_tree(tmp_path / "new", NEW)


@pytest.fixture
def mount():
    if not is_isolated():
        missing("needs a private mount namespace")
    mounted = []

    def mount(*words):
        subprocess.run(["mount", *words], check=True)
        mounted.append(words[-1])

    yield mount
    for path in mounted:
        subprocess.run(["umount", path], check=True)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def leftovers(inbox):
    return set(os.listdir(inbox / ".covey/data")) - {"lock", "record"}


# -- one whole version


class Crash(BaseException):
    pass


@pytest.mark.integration
@pytest.mark.parametrize("delete", [False, True])
def test_a_crash_before_any_system_call_leaves_one_whole_version(
    tmp_path, new, file_system, monkeypatch, delete
):
    before = OLD | {"notes/mine": b"mine"}
    after = NEW if delete else before | NEW
    for crash_at in itertools.count():
        inbox = tmp_path / f"in{crash_at}"
        deliver(write_tree(tmp_path / f"old{crash_at}", OLD), inbox)
        write_tree(inbox / "data", {"notes/mine": b"mine"})
        calls = itertools.count()

        def crashing(function, calls=calls, crash_at=crash_at):
            def call(*arguments, **options):
                if next(calls) >= crash_at:  # A dead process makes no further call either.
                    raise Crash
                return function(*arguments, **options)

            return call

        with monkeypatch.context() as patch, suppress(Crash):
            for name in ("mkdir", "link", "symlink", "replace", "unlink", "rmdir"):
                patch.setattr(os, name, crashing(getattr(os, name)))
            patch.setattr(swap, "exchange", crashing(swap.exchange))
            patch.setattr(staging, "write_at", crashing(staging.write_at))
            deliver(new, inbox, delete=delete)
            break
        if file_system == "exchange":
            assert read_tree(inbox / "data") in (before, after)
        if crash_at % 2:  # Otherwise the next transfer settles it, as with a second receiver on the inbox.
            store.tidy(os.fsencode(inbox), lambda: None)
            assert read_tree(inbox / "data") in (before, after)
        deliver(new, inbox, delete=delete)
        assert read_tree(inbox / "data") == after
        assert not leftovers(inbox) - {"temporary"}
    assert crash_at > 15


def test_all_data_and_the_journal_are_flushed_before_the_swap(inbox, new, monkeypatch):
    events = []
    for module in (staging, state, swap):
        monkeypatch.setattr(module, "flush", lambda paths, *_: events.extend(map(os.path.basename, paths)))
    monkeypatch.setattr(swap, "exchange", lambda *_: events.append("swap"))
    deliver(new, inbox)
    position = events.index("swap")
    assert {b"changed", b"added", b"sub", b"new", b"temporary", b"data"} <= set(events[:position])
    assert events[position + 1] == b"in"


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


def test_a_file_and_a_folder_replace_each_other(tmp_path, inbox, new, file_system):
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


def test_files_that_the_source_lacks_stay_and_are_counted(inbox, new, file_system):
    with Transfer(new, inbox) as transfer:
        write_tree(inbox / "data", {"sub/during": b"during"})
        verdict = transfer.finish()
    assert (verdict.kept, verdict.deleted) == (2, 0)
    assert read_tree(inbox / "data") == OLD | NEW | {"sub/during": b"during"}
    verdict = deliver(new, inbox, delete=True)
    assert (verdict.outcome, verdict.kept, verdict.deleted) == ("updated", 0, 2)
    assert read_tree(inbox / "data") == NEW


@pytest.mark.parametrize("delete", [False, True])
def test_what_is_written_in_the_moment_of_the_swap_is_kept(inbox, new, file_system, monkeypatch, delete):
    exchange = swap.exchange

    def write_and_exchange(*paths):
        write_tree(
            inbox / "data", {"late/file": b"1", "sub/changed": b"edited", "dropped/next": b"3", "x": b"4"}
        )
        (inbox / "data/x").replace(inbox / "data/dropped/file")
        return exchange(*paths)

    monkeypatch.setattr(swap, "exchange", write_and_exchange)
    deliver(new, inbox, delete=delete)
    tree = read_tree(inbox / "data")
    assert NEW.items() <= tree.items()
    assert sorted(tree[name] for name in tree.keys() - NEW.keys()) == [b"1", b"3", b"4", b"edited"]
    assert delete or tree["dropped/file"] == b"4"
    assert not leftovers(inbox)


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
def test_a_mount_point_is_neither_emptied_nor_moved(tmp_path, inbox, new, mount, delete):
    shared = write_tree(tmp_path / "shared", {"precious": b"1"})
    (inbox / "data/a mount").mkdir()
    mount("--bind", shared, inbox / "data/a mount")
    with pytest.raises(TransferError, match="'data/a mount' is a mount point"):
        deliver(new, inbox, delete=delete, force=True)
    assert read_tree(inbox / "data") == OLD | {"a mount/precious": b"1"}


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


@pytest.mark.parametrize(
    "link", ["data", "data/sub", "data/sub/changed", ".covey/data/new", ".covey/data/new/sub"]
)
def test_no_link_on_the_receiver_is_followed(tmp_path, new, link):
    outside = write_tree(tmp_path / "outside", {"changed": b"outside", "other": b"1"})
    inbox = write_tree(tmp_path / "in", {link: Link(str(outside))})
    deliver(new, inbox, delete=True, force=True)
    assert read_tree(outside) == {"changed": b"outside", "other": b"1"}
    assert read_tree(inbox / "data") == NEW


def test_modes_are_copied_without_special_bits_and_no_folder_is_widened(inbox, new):
    for name, mode in {"added": 0o6777, "empty": 0o1777, "sub": 0o777, ".": 0o750}.items():
        (new / name).chmod(mode)
    for name, mode in {"sub": 0o700, "dropped": 0o510, ".": 0o775}.items():
        (inbox / "data" / name).chmod(mode)
    deliver(new, inbox)
    modes = [mode_of(inbox / "data" / name) for name in ("added", "empty", "sub", "dropped", ".")]
    assert modes == [0o755, 0o755, 0o700, 0o510, 0o770]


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


@pytest.mark.parametrize("folder", ["data", "data/dropped"])
def test_a_read_only_folder_fails_before_the_swap_if_that_could_not_finish(
    inbox, new, file_system, monkeypatch, folder
):
    # The tests may run as root, whom no mode stops.
    monkeypatch.setattr(os, "access", lambda path, _: path != os.fsencode(inbox / folder))
    if folder == "data" or file_system == "no hard links":
        with pytest.raises(TransferError, match=f"may not write to .*{folder}'"):
            deliver(new, inbox)
        assert read_tree(inbox / "data") == OLD
    else:
        assert deliver(new, inbox).kept == 1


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


def test_a_partial_version_expires_unless_it_is_in_use(inbox, new):
    def is_partial_after_tidying(days):
        then = (inbox / "data").stat().st_mtime - days * 86400
        os.utime(inbox / ".covey/data/lock", (then, then))
        store.tidy(os.fsencode(inbox), lambda: None)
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
