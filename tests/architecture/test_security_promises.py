"""Every promise of docs/internals/promises.md is defended by a test with the mark `promise`."""

import re

from tests.architecture.tree import ROOT

_PAGE = (ROOT / "docs" / "internals" / "promises.md").read_text(encoding="utf-8")
_ITEM = re.compile(r"^- (?:`([\w-]+)`(?: \(\w+\))?:)?", re.M)
_MARK = re.compile(r"^@pytest\.mark\.promise\(([^)]*)\)", re.M)


def promises() -> list[str]:
    """Return the name of each listed promise, which is empty if it has none."""
    _introduction, _attackers, *sections, _not_promised = _PAGE.split("\n## ")
    return _ITEM.findall("\n".join(sections))


def marked_promises() -> set[str]:
    """Return the names in the marks of all tests, whatever their tier."""
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    marks = (arguments for source in sources for arguments in _MARK.findall(source))
    return {name for arguments in marks for name in re.findall(r'"([^"]+)"', arguments)}


def test_every_promise_has_a_name_of_its_own() -> None:
    names = promises()
    assert len(names) > 40
    assert "" not in names
    assert len(set(names)) == len(names)


def test_every_promise_has_a_test_and_every_mark_a_promise() -> None:
    assert marked_promises() == set(promises())
