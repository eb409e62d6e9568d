"""Portable file operations: creation, atomic replacement, flushing and locking."""

import contextlib
import errno
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from covey.errors import KeyFileError, reason_of

from .entries import FolderEntry, make_folders, resolved
from .own_folders import is_in_own_folders

LOCK_FILE = ".lock"
_NOT_WRITABLE = (errno.EACCES, errno.EPERM, errno.EROFS)
_REPLACE_TIMEOUT = 2.0
"""Seconds to keep retrying on Windows while another program has the target file open."""


def replace_file(source: str | bytes, target: str | bytes, folder: int | None = None) -> None:
    """Atomically replace one file with another; their paths are relative to `folder` if that descriptor is given.

    Raises:
        OSError: the rename failed. On Windows, another program may have the file open.
    """
    deadline = time.monotonic() + _REPLACE_TIMEOUT
    while True:
        try:
            if folder is None:
                os.replace(source, target)
            else:
                os.replace(source, target, src_dir_fd=folder, dst_dir_fd=folder)
            return
        except PermissionError:
            if sys.platform != "win32" or time.monotonic() > deadline:
                raise
        time.sleep(0.01)


@contextlib.contextmanager
def entry_for_writing(path: str, *, follow: bool) -> Iterator[FolderEntry]:
    """Like `resolved`, but first create the missing folders of a path in the configuration or state folder."""
    if is_in_own_folders(path):
        make_folders(os.path.dirname(os.path.abspath(path)))
    with resolved(path, follow=follow) as entry:
        yield entry


def create_file(entry: FolderEntry, mode: int = 0o600, *, for_invoking_user: bool = True) -> int:
    """Create a file, and return its descriptor. Every file of the configuration and state folders is created here.

    Args:
        for_invoking_user: whether the user behind sudo gets the file if its folder is that user's. Otherwise one run
            under sudo would leave a file that the user's own programs cannot open.

    Raises:
        OSError: the file exists, or cannot be created.
    """
    descriptor = entry.open(os.O_RDWR | os.O_CREAT | os.O_EXCL | BINARY, mode)
    if for_invoking_user:
        entry.give_to_invoking_user(descriptor)
    return descriptor


def create_if_missing(path: str) -> None:
    """Create a file that only its owner can access, unless a usable one exists.

    A usable file is not opened, because closing any descriptor of a file releases all of the process's POSIX locks on
    it, including those of SQLite.

    Raises:
        OSError: the file cannot be created, read or written.
    """
    is_usable = os.path.isfile(path) and os.access(path, os.R_OK | os.W_OK)
    if not is_usable:
        with entry_for_writing(path, follow=True) as entry:
            os.close(_open_or_create(entry))


def _open_or_create(entry: FolderEntry) -> int:
    try:
        return create_file(entry)
    except FileExistsError:
        return entry.open(os.O_RDWR)


def sync_file(descriptor: int) -> None:
    """Flush an open file to disk, so that it survives a power failure."""
    if sys.platform == "darwin":
        from fcntl import F_FULLFSYNC, fcntl

        with contextlib.suppress(OSError):  # Not every file system supports it.
            fcntl(descriptor, F_FULLFSYNC)  # With a plain `fsync`, data may still be in the disk's cache.
            return
    os.fsync(descriptor)


def _write_first(descriptor: int, parts: Sequence[bytes | memoryview], position: int) -> int:
    """Write only the first part, on systems without `pwritev`."""
    os.lseek(descriptor, position, os.SEEK_SET)
    return os.write(descriptor, parts[0])


write_at: Callable[[int, Sequence[Any], int], int] = getattr(os, "pwritev", _write_first)
"""Write parts to an open file starting at an offset, and return the number of bytes written."""
BINARY: int = getattr(os, "O_BINARY", 0)
"""The `os.open` flag that stops Windows from converting line endings."""


@contextlib.contextmanager
def locked(folder: str) -> Iterator[None]:
    """Hold the folder's lock during the block; other processes and threads that want it wait.

    A folder without write permission is not locked, as nothing in it can change. If the process dies, the system
    releases the lock.

    Raises:
        KeyFileError: the folder does not exist, or the disk is full.
    """
    try:
        with resolved(os.path.join(folder, LOCK_FILE), follow=False) as entry:
            descriptor = _open_or_create(entry)
    except OSError as error:
        if error.errno not in _NOT_WRITABLE:
            raise KeyFileError(folder, reason_of(error)) from error
        yield
        return
    try:
        lock_file(descriptor)
        yield
    finally:
        os.close(descriptor)


def lock_file(descriptor: int) -> None:
    """Wait for a file's lock, which lasts until the file is closed. Does nothing if the file system has no locks."""
    if sys.platform == "win32":
        import msvcrt

        while True:
            try:
                msvcrt.locking(descriptor, msvcrt.LK_LOCK, 1)
            except OSError as error:
                if error.errno == errno.EDEADLK:  # Another process has held it for ten seconds.
                    continue
            return
    else:
        from fcntl import LOCK_EX, flock

        with contextlib.suppress(OSError):
            flock(descriptor, LOCK_EX)
