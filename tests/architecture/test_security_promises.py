"""Every promise of docs/internals/promises.md is defended by a test that exists."""

from __future__ import annotations

import ast
import re
from functools import cache
from itertools import takewhile

import pytest

from tests.architecture.tree import ROOT

GUIDE = ROOT / "docs" / "internals" / "promises.md"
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


@cache
def _functions_in(path: str) -> set[str]:
    file = ROOT / path
    body = ast.parse(file.read_text()).body if file.exists() else []
    return {node.name for node in body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


@pytest.mark.integration
def test_the_tests_that_are_named_exist() -> None:
    named = _NAMED.findall(GUIDE.read_text())
    assert [f"{path}::{name}" for path, name in named if name not in _functions_in(path)] == []
