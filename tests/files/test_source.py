import os
import sys

import pytest

from covey.errors import ResourceError, TransferError
from covey.files import manifest, trees
from covey.files.source import Source
from tests.files.trees import MIB, Link, deliver, noise, read_tree, write_tree

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="creates links")


def scan(path, tick=lambda: None, *, follow_links=False):
    source = Source(path, follow_links=follow_links)
    source.scan(tick)
    return source


def test_a_snapshot_of_links_is_refused_with_advice_or_sent_as_files(tmp_path):
    write_tree(tmp_path, {"blobs/1f": b"weights", "snapshots/main/model": Link("../../blobs/1f")})
    with pytest.raises(TransferError, match=r"'model' points to '../../blobs/1f'.*--follow-links"):
        scan(tmp_path / "snapshots/main")
    deliver(tmp_path / "snapshots/main", tmp_path / "in", follow_links=True)
    assert read_tree(tmp_path / "in/data") == {"model": b"weights"}


@pytest.mark.parametrize(
    ("target", "message"), [("..", "a folder that contains it"), ("gone", "points to nothing")]
)
def test_a_link_that_cannot_be_followed_is_named(tmp_path, target, message):
    with pytest.raises(TransferError, match=message):
        scan(write_tree(tmp_path, {"a/b": Link(target)}), follow_links=True)


def test_a_pipe_and_a_missing_source_are_refused(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(TransferError, match="pipe' is not a file"):
        scan(tmp_path)
    with pytest.raises(ResourceError, match="No such file"):
        scan(tmp_path / "missing")


def test_too_much_is_refused_before_anything_is_hashed(tmp_path, monkeypatch):
    monkeypatch.setattr(manifest, "MAX_SIZE", 5)
    source = Source(write_tree(tmp_path, {"a": b"123", "b": b"456"}), follow_links=False)
    with pytest.raises(TransferError, match="at most"):
        source.scan(lambda: None)
    assert source.hashed == 0


@pytest.mark.parametrize("changed", ["a", "new"])
def test_a_source_that_changes_while_it_is_hashed_is_refused(tmp_path, changed):
    source = Source(write_tree(tmp_path, {"a": b"1", "b": b"2"}), follow_links=False)

    def change_once_hashed():
        if source.hashed:
            (tmp_path / changed).write_bytes(b"other")

    with pytest.raises(TransferError, match=f"{changed}' has changed while it was read"):
        source.scan(change_once_hashed)


def test_several_threads_give_the_same_hashes_as_one(tmp_path, monkeypatch):
    write_tree(tmp_path, {"a": noise(2 * MIB) + bytes(MIB) + b"end"})
    expected = scan(tmp_path).manifest.entries
    monkeypatch.setattr(trees, "_MIN_BLOCKS_PER_THREAD", 1)
    monkeypatch.setattr(trees, "_HASHING_THREADS", 3)
    assert scan(tmp_path).manifest.entries == expected
