"""Reads the patterns of `--exclude`, which both ends of a transfer apply."""

import os
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from covey.errors import OptionError

from .trees import IsExcluded
from .wire import MAX_PATTERN_SIZE, MAX_PATTERNS

_AT_ANY_DEPTH: Final = "^(?:.+/)?"
"""How pathspec begins the expression for a pattern that may match in any folder."""


class Exclusions:
    """The values of `exclude`, each of which may be the text of a whole .gitignore.

    Attributes:
        patterns: what the sender leaves out.

    Raises:
        OptionError: a value cannot be what its user meant, or a limit is exceeded.
    """

    def __init__(self, exclude: str | Iterable[str], *, delete: bool) -> None:
        values = [exclude] if isinstance(exclude, str) else list(exclude)
        if not all(isinstance(value, str) for value in values):
            raise OptionError("exclude", f"takes strings; got {values!r:.80}")
        self._values = [value.removeprefix("\ufeff") for value in values]
        self._deletes = delete
        if delete and not all(value.strip() for value in self._values):
            raise OptionError(
                "exclude",
                "has an empty value, which protects nothing from --delete; check the file or variable that it"
                " comes from, or omit it",
            )
        self.patterns = _encoded([line for value in self._values for line in _lines_of(value)])

    def for_receivers(self, source: str | os.PathLike[str], name: str) -> tuple[bytes, ...]:
        """Return the patterns of an `Offer` for a source that is stored as `name`. This blocks.

        `site/uploads` is how a shell completes a path of the source `site`, but as a pattern it means
        `site/site/uploads`, and would leave the uploads to `delete`. Such a value raises OptionError. If it may be
        meant as a pattern, or is one line of a file, the receivers keep both paths instead.
        """
        root = os.path.abspath(source)
        also_kept = []
        for value in self._values:
            for line in _lines_of(value):
                start, rest = _split_off_source(line, root, name)
                if rest and "\n" not in value.rstrip():
                    _check_namesake(root, name, start, rest)
                if rest and self._deletes:
                    also_kept.append(f"/{rest}")
        return _encoded([*map(_decoded, self.patterns), *also_kept])


def _lines_of(value: str) -> list[str]:
    """Return the patterns of a text as Git reads them: only a line feed ends one, with one optional CR before it."""
    if value.startswith(("\udcff\udcfe", "\udcfe\udcff")) or re.fullmatch(r"[^\n]*\r[^\r\n\]][^\n]*", value):
        raise OptionError(
            "exclude", "takes a text as Git does; save it as UTF-8, with LF or CRLF after each line"
        )
    lines = (line.removesuffix("\r") for line in value.split("\n"))
    # A further CR belongs to the name, as in the `Icon\r` of macOS. Outside brackets, pathspec would strip it.
    return [re.sub(r"\r\Z", "[\r]", line) for line in lines if line.strip(" ") and not line.startswith("#")]


def _encoded(lines: list[str]) -> tuple[bytes, ...]:
    patterns = tuple(line.encode(errors="surrogateescape") for line in lines)
    if len(patterns) > MAX_PATTERNS or any(len(pattern) > MAX_PATTERN_SIZE for pattern in patterns):
        raise OptionError("exclude", f"takes up to {MAX_PATTERNS:,} patterns of {MAX_PATTERN_SIZE:,} bytes")
    return patterns


def _split_off_source(pattern: str, root: str, name: str) -> tuple[str, str]:
    """Return the longest start of a pattern that is `.` or names the source, and the rest; both empty without one."""
    start = pattern
    while start := start.rpartition("/")[0]:
        place = os.path.expanduser(start)
        is_source = os.path.isdir(place) and os.path.isdir(root) and os.path.samefile(place, root)
        if is_source or start.lstrip("/") in (".", os.path.basename(root), name):
            return start, pattern[len(start) :].lstrip("/")
    return "", ""


def _check_namesake(root: str, name: str, start: str, rest: str) -> None:
    """Raise OptionError unless `start/rest` may mean a folder in the source that has the source's own name."""
    child = start.strip("/")
    advice = f"is relative to the source: write '/{rest}' for {name}/{rest}"
    if "/" in child or child in (".", "..", "~"):
        raise OptionError("exclude", advice)
    has_child, has_inner, has_outer = (
        os.path.lexists(os.path.join(root, path)) for path in (child, f"{child}/{rest}", rest)
    )
    if not has_child or (has_outer and not has_inner):
        raise OptionError("exclude", f"{advice}, or '**/{child}/{rest}' for {name}/{child}/{rest}")


def exclusion_of(patterns: Sequence[bytes]) -> IsExcluded | None:
    """Return the test for a walk, or None without patterns. Raises OptionError if one is invalid."""
    if not patterns:
        return None
    # pathspec lets "logs/**/" match the files in logs too. To Git, it means "logs/**/*/", the folders below logs.
    lines = [re.sub(r"/\*\*/ *\Z", "/**/*/", _decoded(pattern)) for pattern in patterns]
    try:
        files = _matcher_of(lines)
        # Given "logs/", pathspec answers for the folder's contents, which "logs/**" matches although it spares the
        # folder. So a folder is matched like a file, against patterns without their final slash.
        folders = _matcher_of(map(_without_final_slash, lines))
    except (ValueError, re.PatternError) as error:
        raise OptionError("exclude", f"takes the patterns of .gitignore: {error}") from None
    return lambda path, is_folder: (folders if is_folder else files)(_decoded(path))


def _matcher_of(lines: Iterable[str]) -> Callable[[str], bool]:
    """Return pathspec's test, which tries each pattern in turn, behind a union that rules out most paths at once."""
    from pathspec import GitIgnoreSpec
    from pathspec.util import normalize_file

    spec = GitIgnoreSpec.from_lines(lines, backend="simple")
    expressions = [one.regex.pattern for one in spec.patterns if one.include and one.regex]
    # A union may not repeat the name of a group.
    excluding = [re.sub(r"\(\?P<\w+>", "(?:", one) for one in expressions]
    # The expressions for any depth share their beginning, so that the union looks for the slashes only once.
    tails = [one.removeprefix(_AT_ANY_DEPTH) for one in excluding if one.startswith(_AT_ANY_DEPTH)]
    branches = [
        one if one.startswith("^") else f"(?s:.*?){one}"
        for one in excluding
        if not one.startswith(_AT_ANY_DEPTH)
    ]
    if tails:
        branches.append(f"{_AT_ANY_DEPTH}(?:{'|'.join(tails)})")
    union = re.compile("|".join(branches))
    return lambda path: union.match(normalize_file(path)) is not None and spec.match_file(path)


def _without_final_slash(line: str) -> str:
    return line.rstrip()[:-1] if line.rstrip().endswith("/") else line


def _decoded(name: bytes) -> str:
    return name.decode(errors="surrogateescape")
