"""Transfers whose receiver runs on the sender's machine."""

import os
import sys

import pytest

from covey.errors import TransferError
from covey.files import overlap
from tests.files.trees import Link, Transfer, deliver, read_tree, write_tree

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="creates links"),
    pytest.mark.usefixtures("without_flushes"),
]


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize(
    ("links", "source", "folder"),
    [
        ({}, "in/data", "in/data"),
        ({"link": Link("in/data")}, "link", "in/data"),
        ({"in/data": Link("../run")}, "run", "run"),
        ({}, "in/data/a/run", "in/data/a/run"),
        ({"stage/run": Link("../in/data/run")}, "stage", "in/data/run"),
    ],
    ids=["same", "source is a link", "target is a link", "below the target", "followed link"],
)
def test_a_receiver_leaves_the_source_alone(tmp_path, links, source, folder, dry_run):
    write_tree(tmp_path, links | {f"{folder}/first": b"1"})
    transfer = Transfer(tmp_path / source, tmp_path / "in", delete=True, force=True, follow_links=True)
    write_tree(tmp_path / folder, {"later": b"2"})
    os.utime(tmp_path / folder / "first", (5, 5))
    if dry_run:
        verdict = transfer.store.preview()
    else:
        with transfer:
            verdict = transfer.finish()
    assert (verdict.error, verdict.deleted) == ("", 0)
    assert (verdict.outcome == "unchanged") == (source != "in/data/a/run")
    assert read_tree(tmp_path / folder) == {"first": b"1", "later": b"2"}
    assert (tmp_path / folder / "first").stat().st_mtime == 5


def test_a_transfer_that_would_write_into_its_source_fails(tmp_path):
    source = write_tree(tmp_path / "in/data/run", {"run/file": b"1"})
    with pytest.raises(TransferError, match="'data/run' is part of the source"):
        deliver(source, tmp_path / "in", force=True)
    assert read_tree(source) == {"run/file": b"1"}


def test_an_inbox_inside_the_source_must_be_excluded(tmp_path):
    source = write_tree(tmp_path / "source", {"file": b"1", "a/in": None})
    with pytest.raises(TransferError, match="is part of the source; --exclude /a/in leaves"):
        deliver(source, source / "a/in")
    assert os.listdir(source / "a/in/.covey") == [".id"]
    assert deliver(source, source / "a/in", exclude="/a/in").outcome == "updated"


def test_what_a_machine_has_sent_from_its_inbox_can_be_updated_from_elsewhere(tmp_path):
    deliver(write_tree(tmp_path / "in/data", {"file": b"1"}), tmp_path / "in")
    assert deliver(write_tree(tmp_path / "other", {"file": b"2"}), tmp_path / "in").outcome == "updated"


def test_the_same_inode_on_a_cloned_machine_is_not_the_source(tmp_path, monkeypatch):
    transfer = Transfer(write_tree(tmp_path / "in/data", {"file": b"1"}), tmp_path / "in", delete=True)
    write_tree(tmp_path / "in/data", {"extra": b"2"})
    monkeypatch.setattr(overlap, "boot_id", lambda: b"another")
    with transfer:
        assert transfer.finish().deleted == 1
