"""Reads the patterns of `--exclude`, which both ends of a transfer apply."""

import re
from collections.abc import Iterable, Sequence

from covey.errors import OptionError

from .trees import IsExcluded
from .wire import MAX_PATTERN_SIZE, MAX_PATTERNS


def encoded_patterns(exclude: str | Iterable[str]) -> tuple[bytes, ...]:
    """Return patterns as an `Offer` has them. Raises OptionError if they exceed a limit."""
    patterns = [exclude] if isinstance(exclude, str) else list(exclude)
    if not all(isinstance(pattern, str) for pattern in patterns):
        raise OptionError("exclude", f"takes strings; got {patterns!r:.80}")
    # The text of a whole .gitignore is read as Git reads it, also with a byte order mark and CRLF.
    texts = (pattern.removeprefix("\ufeff").encode(errors="surrogateescape") for pattern in patterns)
    lines = tuple(line for text in texts for line in text.splitlines())
    if len(lines) > MAX_PATTERNS or any(len(line) > MAX_PATTERN_SIZE for line in lines):
        raise OptionError("exclude", f"takes up to {MAX_PATTERNS:,} patterns of {MAX_PATTERN_SIZE:,} bytes")
    return lines


def exclusion_of(patterns: Sequence[bytes]) -> IsExcluded | None:
    """Return the test for a walk, or None without patterns. Raises OptionError if one is invalid."""
    if not patterns:
        return None
    from pathspec import GitIgnoreSpec

    # pathspec lets "logs/**/" match the files in logs too. To Git, it means "logs/**/*/", the folders below logs.
    lines = [re.sub(r"/\*\*/ *\Z", "/**/*/", _decoded(pattern)) for pattern in patterns]
    try:
        files = GitIgnoreSpec.from_lines(lines, backend="simple")
        # Given "logs/", pathspec answers for the folder's contents, which "logs/**" matches although it spares the
        # folder. So a folder is matched like a file, against patterns without their final slash.
        folders = GitIgnoreSpec.from_lines(map(_without_final_slash, lines), backend="simple")
    except (ValueError, re.PatternError) as error:
        raise OptionError("exclude", f"takes the patterns of .gitignore: {error}") from None
    return lambda path, is_folder: (folders if is_folder else files).match_file(_decoded(path))


def _without_final_slash(line: str) -> str:
    return line.rstrip()[:-1] if line.rstrip().endswith("/") else line


def _decoded(name: bytes) -> str:
    return name.decode(errors="surrogateescape")
