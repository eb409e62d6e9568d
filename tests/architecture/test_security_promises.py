"""Every promise of docs/promises.md is defended by a test that exists."""

from __future__ import annotations

import ast
import re
from itertools import takewhile

import pytest

from tests.architecture.tree import ROOT

GUIDE = ROOT / "docs" / "promises.md"
_NAMED = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")


def promises() -> list[str]:
    """Return the rows of the tables of promises."""
    lines, rows = iter(GUIDE.read_text().splitlines()), list[str]()
    for line in lines:
        if line.endswith("| test |"):
            next(lines)
            rows += takewhile(lambda row: row.startswith("|"), lines)
    return rows


def test_every_promise_names_its_test() -> None:
    assert len(promises()) > 40
    assert [row for row in promises() if not _NAMED.search(row)] == []


@pytest.mark.integration
def test_the_tests_that_are_named_exist() -> None:
    named = _NAMED.findall(GUIDE.read_text())
    missing = []
    for path, name in named:
        file = ROOT / path
        tree = ast.parse(file.read_text()) if file.exists() else ast.Module([], [])
        if name not in {
            node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }:
            missing.append(f"{path}::{name}")
    assert missing == []
