"""Annotations are strings only where they have to be."""

import ast
import re
import tomllib
from pathlib import Path

import pytest

from tests.architecture.tree import ROOT, SOURCE, subpackages

pytestmark = pytest.mark.integration

STRING_ANNOTATIONS = {
    "hatch_build.py": "An older Python runs it before pip can refuse that Python.",
}
"""Further files that may have the import, each with the reason."""
_IMPORT = "from __future__ import annotations"


def files_of_older_pythons() -> set[Path]:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    files = set()
    for pattern in settings["tool"]["ruff"]["per-file-target-version"]:
        head, choices, tail = re.fullmatch(r"([^{]*)(?:\{(.*)\}(.*))?", pattern).groups("")
        files.update(path for choice in choices.split(",") for path in ROOT.glob(head + choice + tail))
    return files


def needless_imports() -> dict[Path, int]:
    """Return the files that do not need the import, each with the number of its line."""
    folders = [*subpackages(), *(ROOT / name for name in ("benchmarks", "docs", "examples", "tests"))]
    paths = {
        *ROOT.glob("*.py"),
        *SOURCE.glob("*.py"),
        *(path for one in folders for path in one.rglob("*.py")),
    }
    excepted = {*files_of_older_pythons(), *(ROOT / name for name in STRING_ANNOTATIONS)}
    found = {}
    for path in set(map(Path.resolve, paths)) - set(map(Path.resolve, excepted)):
        text = path.read_text("utf-8")
        if f"\n{_IMPORT}" not in f"\n{text}" or re.search(r"^ *if .*\bTYPE_CHECKING\b", text, re.MULTILINE):
            continue
        for statement in ast.parse(text).body[:2]:  # Only a docstring can precede the import.
            if isinstance(statement, ast.ImportFrom) and statement.module == "__future__":
                found[path] = statement.lineno
    return found


def test_only_files_that_import_for_type_checkers_turn_annotations_into_strings() -> None:
    """Python evaluates annotations lazily. `inspect.signature` fails only for a name that is never imported."""
    assert sorted(map(str, needless_imports())) == [], f"delete `{_IMPORT}`"
