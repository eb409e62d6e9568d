"""Reads and writes key files."""

import codecs
import contextlib
import errno
import os
import re
import stat
from collections.abc import Sequence
from io import FileIO

from covey.errors import KeyFileError, reason_of
from covey.system.entries import open_for_reading
from covey.system.permissions import check_secret, warn_if_unprotected
from covey.system.private_files import write_file
from covey.system.shell import shell_command

MAX_KEY_FILE = 65_536
"""Maximum size of a key file, in bytes."""
_CHUNK_SIZE = 65_536
"""Bytes for each read. A read allocates all that it asks for, and a large limit would leave the process with that."""
_MAX_REREADS = 100
_LEFTOVER = r"\..+\.[0-9a-f]{16}"


def read_key_file(
    path: str | os.PathLike[str],
    *,
    secret: bool,
    limit: int = MAX_KEY_FILE,
    create_command: Sequence[str] = (),
    mark: str = "",
) -> str:
    """Return the text of a key file or pipe, up to `limit` bytes.

    With `secret`, a file that other users own or can read is refused, and a warning is logged if they can replace it
    (not on Windows). These checks are skipped for a file without `mark`, the text that every such secret contains: it
    is the wrong file, and its permissions are not the problem. `create_command` creates such a file; it is suggested
    in the error if the file is missing.

    Raises KeyFileError if the file is missing, unreadable, too large, unsafe, or not a regular text file.
    """
    name = os.fspath(path)
    if mark and f"{mark} " in name and not os.path.lexists(name):
        raise KeyFileError(
            "the given path", "is the text of a secret", "save that in a file, and name the file"
        )
    try:
        # O_NONBLOCK: a FIFO in the file's place must not make us wait for a writer.
        descriptor = open_for_reading(name, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0))
        with open(descriptor, "rb", buffering=0) as file:
            status = os.fstat(descriptor)
            if not (stat.S_ISREG(status.st_mode) or stat.S_ISFIFO(status.st_mode)):
                raise KeyFileError(name, "not a regular file")
            content = _read_all(file, limit + 1)
            if stat.S_ISREG(status.st_mode):
                content = _reread_until_stable(file, content, limit + 1)
            if not content and stat.S_ISFIFO(status.st_mode):
                raise KeyFileError(name, "not a regular file, but a pipe with no writer")
            text = text_of(name, content, limit)
            if secret and mark in text:
                check_secret(name, status, descriptor, is_known=bool(mark) or text.count("\n") < 2)
            return text
    except FileNotFoundError as error:
        has_folder = os.path.isdir(os.path.dirname(name) or ".")
        advice = f"make one with: {shell_command(*create_command)}" if create_command and has_folder else ""
        raise KeyFileError(name, reason_of(error), advice) from error
    except OSError as error:
        raise KeyFileError(name, reason_of(error)) from error


def file_version(path: str | os.PathLike[str]) -> tuple[int, ...]:
    """Return a value that changes with a file's content or mode; empty unless it is a regular file."""
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return ()
    if not stat.S_ISREG(status.st_mode):
        return ()
    # Deployment tools may give the new file the modification time of the old one.
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _read_all(file: FileIO, limit: int) -> bytes:
    content = b""
    while len(content) < limit:
        chunk = file.read(min(limit - len(content), _CHUNK_SIZE))
        if chunk is None:  # It is a pipe whose writer has not written yet.
            os.set_blocking(file.fileno(), True)
        elif not chunk:
            break
        else:
            content += chunk
    return content


def _reread_until_stable(file: FileIO, content: bytes, limit: int) -> bytes:
    """Return the first content that two consecutive reads agree on.

    Secrets are written in place, so a single read can mix the old text with the new. Waiting for the writer's lock
    instead would let a stopped process hang every node that starts.
    """
    for _ in range(_MAX_REREADS):
        previous = content
        file.seek(0)
        content = _read_all(file, limit)
        if content == previous:
            return content
    raise OSError(errno.EBUSY, "it keeps changing")


def text_of(name: str, content: bytes, limit: int) -> str:
    """Return the text of a key file: UTF-8, Latin-1, or UTF-16 with a byte order mark, which Windows tools write.

    Raises:
        KeyFileError: it is longer than `limit` bytes, or not text.
    """
    if len(content) > limit:
        raise KeyFileError(name, f"larger than {limit} bytes, not a key file")
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return content.decode("utf-16" if is_utf_16 else "utf-8").removeprefix("\ufeff")
    except UnicodeDecodeError:
        if b"\0" in content or is_utf_16:
            raise KeyFileError(name, "not a text file") from None
        return content.decode("latin-1")


def write_key_file(
    path: str | os.PathLike[str], text: str, *, secret: bool, overwrite: bool, for_everybody: bool = False
) -> None:
    """Write a key file; with `secret`, only its owner can read a new one, or the group of a shared folder.

    An existing file is replaced only with `overwrite`. It keeps its owner, group and links, and its mode unless
    `for_everybody` asks for mode 0644.

    Raises:
        KeyFileError: the file exists and may not be overwritten, or cannot be written.
    """
    target = os.fspath(path)
    try:
        write_file(target, text.encode(), secret=secret, overwrite=overwrite, for_everybody=for_everybody)
        if secret:
            warn_if_unprotected(target)
    except FileExistsError as error:
        raise KeyFileError(target, "already exists; not overwritten") from error
    except OSError as error:
        raise KeyFileError(target, reason_of(error)) from error


def remove_leftovers(folder: str) -> None:
    """Remove temporary files left by an interrupted `write_key_file`. The folder must have no other writer."""
    with contextlib.suppress(OSError):
        for name in filter(re.compile(_LEFTOVER).fullmatch, os.listdir(folder)):
            os.unlink(os.path.join(folder, name))
