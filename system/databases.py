"""Opens and repairs the SQLite files of keepers and brokers. All functions block."""

import os
import sqlite3
import sys
from contextlib import closing, suppress
from itertools import count

from covey.errors import ResourceError, as_resource_error
from covey.util.logs import get_logger

from .descriptors import closing_on_error
from .files import create_if_missing, replace_file

_log = get_logger(__name__)
_MAX_JOURNAL_BYTES = 16 << 20
"""The size to which SQLite's journal shrinks after a large transaction."""


def connect(path: str, lock_timeout: float) -> sqlite3.Connection:
    """Open or create a database that only its owner can read, and whose commits survive a power failure.

    No other process can use the file until the connection is closed.

    Raises:
        ResourceError: the file cannot be created, read or written.
        sqlite3.Error: the file is damaged, or is still in use after `lock_timeout` seconds.
    """
    keep_private(path)
    # A killed process leaves these files behind. New ones inherit the database's mode from SQLite.
    for suffix in ("-wal", "-shm"):
        if os.path.exists(path + suffix):
            keep_private(path + suffix)
    database = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=lock_timeout)
    with closing_on_error(database):
        database.execute("PRAGMA locking_mode = EXCLUSIVE")
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("PRAGMA synchronous = FULL")
        database.execute(
            "PRAGMA fullfsync = 1"
        )  # On macOS, `synchronous` alone leaves data in the disk's cache.
        database.execute(f"PRAGMA journal_size_limit = {_MAX_JOURNAL_BYTES}")
    return database


def keep_private(path: str) -> None:
    """Create a file if it is missing, and make it accessible to its owner only.

    Raises:
        ResourceError: it cannot be opened.
    """
    with as_resource_error(path):
        create_if_missing(path)
    try:
        if sys.platform != "win32" and os.stat(path).st_mode & 0o777 != 0o600:
            os.chmod(path, 0o600)
    except OSError as error:
        _log.warning("%s: other users may read it, as its mode cannot be changed: %s", path, error.strerror)


def refuse_newer_format(path: str, version: int, supported: int) -> None:
    """Raise ResourceError if a later release has written a file, because this release could damage it."""
    if version > supported:
        raise ResourceError(path, f"was written by a newer covey (version {version} of the format)")


def is_damage(error: BaseException | None) -> bool:
    """Return whether an error of SQLite means that the file is damaged, so that a retry cannot succeed."""
    return result_code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def result_code(error: BaseException | None) -> int:
    """Return SQLite's primary result code, which is the low byte of the extended one; 0 for other errors."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def set_aside(path: str) -> str:
    """Rename a closed database and its journal, and return the new path.

    Raises:
        ResourceError: they cannot be renamed.
    """
    candidates = (f"{path}.damaged-{number}" for number in count(1))
    target = next(candidate for candidate in candidates if not os.path.lexists(candidate))
    with as_resource_error(path):
        # The journal goes first, because SQLite would apply it to a new database.
        for suffix in ("-wal", ""):
            if os.path.exists(path + suffix):
                replace_file(path + suffix, target + suffix)
    return target


def identity_of(path: str) -> tuple[int, int] | None:
    """Return what tells a file from another one with the same path; None if there is none.

    Raises:
        ResourceError: its folder cannot be read.
    """
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ResourceError.of(path, error) from error
    return status.st_dev, status.st_ino


def was_deleted(path: str, identity: tuple[int, int] | None, user: str) -> bool:
    """Return whether an open database or its journal was deleted. SQLite would go on writing to the lost file.

    Args:
        path: the database's path, without symbolic links.
        identity: the result of `identity_of` when the database was opened.
        user: "keeper" or "broker", for the error's advice.

    Raises:
        ResourceError: another file has replaced the database, or the folder cannot be read.
    """
    found = identity_of(path)
    if found is not None and found != identity:
        raise ResourceError(path, "another file has taken its place", advice=f"restart the {user}")
    return found is None or not os.path.exists(f"{path}-wal")


def write_copy(database: sqlite3.Connection, path: str) -> None:
    """Write a complete copy of an open database to a private file, whose former content is discarded.

    Raises:
        ResourceError: the copy cannot be written.
    """
    keep_private(path)
    try:
        os.truncate(path, 0)
        with closing(sqlite3.connect(path)) as copy:
            database.backup(copy)
    except OSError as error:
        raise ResourceError.of(path, error) from error
    except sqlite3.Error as error:
        raise ResourceError(path, str(error)) from error


def recreate(database: sqlite3.Connection, path: str) -> None:
    """Close a database whose file or journal was deleted, and put a complete copy of it at its path.

    Raises:
        ResourceError: the copy cannot be written. The database is then still open.
    """
    copy_path = f"{path}.new"
    write_copy(database, copy_path)
    with as_resource_error(path):
        with suppress(FileNotFoundError):
            os.remove(f"{path}-wal")  # SQLite would apply the old journal to the copy.
        os.replace(copy_path, path)
    database.close()
