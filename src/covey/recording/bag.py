"""ROS 2's bags: folders of MCAP files, with a description that names them in order."""

from __future__ import annotations

import json
import os
import re
from typing import NamedTuple

from covey.errors import InvalidValue

_DESCRIPTION = "metadata.yaml"
_LARGEST = 16 << 20
"""Maximum number of bytes of a description that are read."""
_PATHS = re.compile(r"^( *)relative_file_paths:[ \t]*\n((?:\1 *- .*(?:\n|\Z))+)", re.M)
"""The list of files, in the form in which ROS 2 and most libraries for YAML write it."""
_MESSAGES_ARE_COMPRESSED = re.compile(r"^ *compression_mode: *['\"]?MESSAGE\b", re.M | re.I)
_SQLITE = re.compile(r"^ *storage_identifier: *['\"]?sqlite", re.M)
_MCAP = re.compile(r"(.*)\.mcap(?:\.zstd?)?")


class RecordedFile(NamedTuple):
    """A file of a recording."""

    path: str
    has_compressed_messages: bool = False
    """Whether each message is compressed by itself."""
    is_listed: bool = False
    """Whether a bag names it; others of its files may be there."""


def files_of(path: str | os.PathLike[str]) -> list[RecordedFile]:
    """Return the file at a path, or those of a folder in their order.

    Raises:
        InvalidValue: the folder has no MCAP files.
        OSError: it cannot be read.
    """
    if not os.path.isdir(path):
        return [RecordedFile(os.fspath(path))]
    try:
        with open(os.path.join(path, _DESCRIPTION), encoding="utf-8", errors="replace") as file:
            description = file.read(_LARGEST)
    except FileNotFoundError:  # the recorder was killed, or never made one
        description = ""
    if _SQLITE.search(description):
        raise InvalidValue(
            f"{os.fspath(path)} has files of SQLite; `ros2 bag convert` makes MCAP files of them"
        )
    listed = _PATHS.search(description)
    if listed:
        names = [_unquoted(line.partition("- ")[2].strip()) for line in listed[2].splitlines()]
    else:
        names = sorted(filter(_MCAP.fullmatch, os.listdir(path)), key=_place)
    if not names:
        raise InvalidValue(f"{os.fspath(path)} has no MCAP files")
    has_compressed_messages = bool(_MESSAGES_ARE_COMPRESSED.search(description))
    return [RecordedFile(_find(path, name), has_compressed_messages, is_listed=True) for name in names]


def _unquoted(text: str) -> str:
    """Return a text of YAML without its quotes."""
    if text[:1] == text[-1:] == "'":
        return text[1:-1].replace("''", "'")
    if text[:1] == text[-1:] == '"':
        try:
            return str(json.loads(text))
        except ValueError:
            return text[1:-1]
    return text


def _place(name: str) -> list[str | int]:
    """Return the key that sorts `run`, `run-2` and `run-10`."""
    found = _MCAP.fullmatch(name)
    parts = re.split(r"(\d+)", found[1] if found else name)
    return [int(part) if number % 2 else part for number, part in enumerate(parts)]


def _find(folder: str | os.PathLike[str], name: str) -> str:
    """Return the path of a listed file; early versions of ROS 2 put the name of the folder in front."""
    path = os.path.join(folder, name)
    return path if os.path.exists(path) else os.path.join(folder, os.path.basename(name))
