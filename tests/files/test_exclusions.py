import os
import sys

import pytest

from covey.errors import OptionError, TransferError
from tests.files.trees import NEW, OLD, Link, Transfer, deliver, read_tree, write_tree

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="creates links"),
    pytest.mark.usefixtures("without_flushes"),
]
FILES = {"a.py", "a.log", "logs/b.log", "logs/keep", "sub/logs", "sub/ü.py"}


@pytest.mark.parametrize(
    ("patterns", "excluded"),
    [
        ("*.log", {"a.log", "logs/b.log"}),
        ("/*.log", {"a.log"}),
        ("logs", {"logs/b.log", "logs/keep", "sub/logs"}),
        ("logs/", {"logs/b.log", "logs/keep"}),
        ("logs/**/", set()),
        (["/*", "!logs/"], FILES - {"logs/b.log", "logs/keep"}),
        ("sub/ü.*", {"sub/ü.py"}),
        (["logs/", "!logs/keep"], {"logs/b.log", "logs/keep"}),
        (["logs/**", "!logs/keep"], {"logs/b.log"}),
        (["*", "!*/", "!*.py"], FILES - {"a.py", "sub/ü.py"}),
        ("\ufeff*.log \r\n# a comment\r\n\r\n!a.log\r\n", {"logs/b.log"}),
        ("# a comment\n\n" * 1000 + "a.py", {"a.py"}),
        ("logs\r\r\nlogs[\r]\n", set()),
        ("*/", FILES - {"a.py", "a.log"}),
        ("!a.py", set()),
    ],
)
def test_patterns_mean_what_they_mean_to_git(tmp_path, patterns, excluded):
    deliver(write_tree(tmp_path / "source", dict.fromkeys(FILES, b"1")), tmp_path / "in", exclude=patterns)
    assert {path for path, content in read_tree(tmp_path / "in/data").items() if content} == FILES - excluded


@pytest.mark.parametrize(
    "patterns", ["!", "a\\", "a" * 1025, ["a"] * 1001, [b"a"], "a\rb\r", "\udcff\udcfea"]
)
def test_an_invalid_pattern_is_refused(tmp_path, new, patterns):
    with pytest.raises(OptionError, match="exclude"):
        Transfer(new, tmp_path / "in", exclude=patterns)


@pytest.mark.parametrize("follow_links", [False, True])
def test_what_cannot_be_sent_can_be_excluded(tmp_path, follow_links):
    source = write_tree(
        tmp_path / "source", {"a": b"1", "venv/python": Link("/usr"), "gone": Link("/nothing")}
    )
    os.mkfifo(source / "pipe")
    deliver(source, tmp_path / "in", exclude=["venv/", "gone", "pipe"], follow_links=follow_links)
    assert read_tree(tmp_path / "in/data") == {"a": b"1"}


def test_an_excluded_path_is_neither_deleted_nor_in_conflict(inbox, new):
    own = {"sub/changed": b"edited", ".git/index": b"1", "dropped/a.log": b"2"}
    write_tree(inbox / "data", own)
    for outcome, deleted in (("updated", 1), ("unchanged", 0)):
        verdict = deliver(new, inbox, delete=True, exclude=["changed", ".git/", "*.log"])
        assert (verdict.outcome, verdict.kept, verdict.deleted) == (outcome, 0, deleted)
    assert read_tree(inbox / "data") == NEW | own


def test_a_folder_with_an_excluded_file_does_not_become_a_file(tmp_path, inbox):
    with pytest.raises(TransferError, match=r"'data/sub' is a folder.*must stay"):
        deliver(write_tree(tmp_path / "source", {"sub": b"1"}), inbox, delete=True, exclude="changed")
    assert read_tree(inbox / "data") == OLD


def test_a_file_that_was_excluded_once_still_counts_as_written_by_covey(inbox, new):
    deliver(new, inbox, delete=True, exclude="sub")
    deliver(new, inbox)
    assert read_tree(inbox / "data") == NEW


@pytest.mark.parametrize(
    "start",
    [".", "site", "/site", "site/", "./site", "data", "/data", "~/www/site", "../www/site", "link", "{site}"],
)
def test_a_path_of_the_shell_is_refused_with_a_pattern_that_protects(tmp_path, monkeypatch, start):
    source = write_tree(tmp_path / "www/site", {"page": b"1"})
    write_tree(tmp_path, {"www/link": Link("site"), "in/data/uploads/photo": b"2"})
    monkeypatch.chdir(tmp_path / "www")
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(OptionError, match="write '/uploads' for data/uploads"):
        deliver(source, tmp_path / "in", delete=True, exclude=f"{start.format(site=source)}/uploads")
    assert deliver(source, tmp_path / "in", delete=True, exclude="/uploads").deleted == 0


def test_the_advice_covers_a_namesake_that_only_the_receiver_has(tmp_path, new):
    write_tree(tmp_path / "in/data", {"data/a.db": b"1"})
    with pytest.raises(OptionError, match=r"or '\*\*/data/\*.db' for data/data/\*.db"):
        deliver(new, tmp_path / "in", delete=True, exclude="/data/*.db")
    assert deliver(new, tmp_path / "in", delete=True, exclude="**/data/*.db").deleted == 0


def test_a_package_may_have_the_name_of_its_project(tmp_path):
    source = write_tree(tmp_path / "shop", {"shop/main": b"1", "shop/local": b"2", "static/a": b"3"})
    with pytest.raises(OptionError, match="write '/static'"):
        deliver(source, tmp_path / "in", exclude="shop/static")
    deliver(source, tmp_path / "in", exclude="shop/local")
    assert read_tree(tmp_path / "in/data").keys() == {"shop/main", "static/a"}


@pytest.mark.parametrize("exclude", ["shop/uploads", "./junk\nshop/uploads\n"])
def test_receivers_keep_both_paths_that_a_pattern_may_mean(tmp_path, exclude):
    tree = {"shop/main": b"1"}
    own = {"uploads/a": b"2", "shop/uploads/b": b"3"}
    write_tree(tmp_path / "in/data", own | {"stale": b"4"})
    deliver(write_tree(tmp_path / "shop", tree), tmp_path / "in", delete=True, exclude=exclude)
    assert read_tree(tmp_path / "in/data") == tree | own


@pytest.mark.parametrize("value", ["", " \r\n", "\ufeff"])
def test_an_empty_value_is_refused_only_with_delete(inbox, new, value):
    with pytest.raises(OptionError, match="empty value"):
        deliver(new, inbox, delete=True, exclude=[value, "*.log"])
    assert deliver(new, inbox, exclude=value).outcome == "updated"
