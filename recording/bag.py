"""ROS 2 bags: folders of MCAP files, with a metadata file that lists them in order."""

import json
import os
import re
from typing import NamedTuple

from covey.errors import InvalidValue

_METADATA_FILE = "metadata.yaml"
_MAX_METADATA_BYTES = 16 << 20
_PATHS = re.compile(r"^( *)relative_file_paths:[ \t]*\n((?:\1 *- .*(?:\n|\Z))+)", re.M)
"""Matches the list of files as ROS 2 and most YAML libraries write it."""
_MESSAGES_ARE_COMPRESSED = re.compile(r"^ *compression_mode: *['\"]?MESSAGE\b", re.M | re.I)
_SQLITE = re.compile(r"^ *storage_identifier: *['\"]?sqlite", re.M)
_MCAP = re.compile(r"(.*)\.mcap(?:\.zstd?)?")


class RecordedFile(NamedTuple):
    """One file in a recording."""

    path: str
    has_compressed_messages: bool = False
    """Whether each message is compressed individually."""
    is_listed: bool = False
    """Whether the file is part of a bag. If so, and it is missing, the bag's other files are still read."""


def files_of(path: str | os.PathLike[str]) -> list[RecordedFile]:
    """Return the file at a path, or a folder's files in order.

    Raises:
        InvalidValue: the folder has no MCAP files.
        OSError: it cannot be read.
    """
    if not os.path.isdir(path):
        return [RecordedFile(os.fspath(path))]
    try:
        with open(os.path.join(path, _METADATA_FILE), encoding="utf-8", errors="replace") as file:
            metadata = file.read(_MAX_METADATA_BYTES)
    except FileNotFoundError:  # The recorder was killed, or does not write metadata.
        metadata = ""
    if _SQLITE.search(metadata):
        raise InvalidValue(f"{os.fspath(path)} is in SQLite format; `ros2 bag convert` converts it to MCAP")
    listed = _PATHS.search(metadata)
    if listed:
        names = [_unquote(line.partition("- ")[2].strip()) for line in listed[2].splitlines()]
    else:
        names = sorted(filter(_MCAP.fullmatch, os.listdir(path)), key=_natural_sort_key)
    if not names:
        raise InvalidValue(f"{os.fspath(path)} has no MCAP files")
    has_compressed_messages = bool(_MESSAGES_ARE_COMPRESSED.search(metadata))
    return [
        RecordedFile(_resolve_path(path, name), has_compressed_messages, is_listed=True) for name in names
    ]


def _unquote(text: str) -> str:
    """Remove the quotes from a YAML string."""
    if text[:1] == text[-1:] == "'":
        return text[1:-1].replace("''", "'")
    if text[:1] == text[-1:] == '"':
        try:
            return str(json.loads(text))
        except ValueError:
            return text[1:-1]
    return text


def _natural_sort_key(name: str) -> list[str | int]:
    """Return a sort key that orders numbers by value: `run`, `run-2`, `run-10`."""
    found = _MCAP.fullmatch(name)
    parts = re.split(r"(\d+)", found[1] if found else name)
    return [int(part) if number % 2 else part for number, part in enumerate(parts)]


def _resolve_path(folder: str | os.PathLike[str], name: str) -> str:
    """Return the path of a listed file; early versions of ROS 2 prefix it with the folder's name."""
    path = os.path.join(folder, name)
    return path if os.path.exists(path) else os.path.join(folder, os.path.basename(name))
