"""Writes small files so that the same users as before can read them, and no others."""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import suppress
from typing import Final

from .accounts import own_uid
from .entries import FolderEntry, resolved
from .files import BINARY, LOCK_FILE, replace_file, sync_file
from .permissions import GROUP_SECRET_MODE, SHARED_FOLDER_MODE, check_new_secret, is_shared_folder, is_trusted

_SECRET_MODE: Final = 0o600
_PUBLIC_MODE: Final = 0o644
_GROUP_AND_OTHERS: Final = 0o077
_CANNOT_REPLACE: Final = (errno.EACCES, errno.EPERM, errno.EBUSY, errno.EROFS)
"""Errors that may leave the file itself writable. A file that is mounted into a container gives EBUSY."""


class _OwnerNotKept(OSError):
    """This process may not give a new file the owner and group of the old one."""


def write_file(path: str, content: bytes, *, secret: bool, overwrite: bool) -> None:
    """Create a file or, with `overwrite`, replace it and keep its owner, group, mode and links.

    The replacement is atomic, unless only writing in place can keep all of that.

    Raises:
        OSError: the file exists and may not be overwritten, or cannot be written.
        KeyFileError: it is a secret, and the file system has no permissions.
    """
    with resolved(path, follow=overwrite) as entry:
        name = path if secret else ""
        if overwrite:
            _overwrite(entry, content, name)
        else:
            _create(entry, content, name)
        _sync_folder(entry)


def share_folder(path: str, group: int) -> None:
    """Let one group read the files in root's folder, including future ones. Raises OSError."""
    if sys.platform == "win32":
        return
    os.chown(path, 0, group)
    os.chmod(path, SHARED_FOLDER_MODE)
    with os.scandir(path) as entries:
        for entry in entries:
            if entry.is_file(follow_symlinks=False) and entry.name != LOCK_FILE:
                os.chown(entry.path, 0, group)
                if not entry.stat().st_mode & stat.S_IROTH:
                    os.chmod(entry.path, GROUP_SECRET_MODE)


def _overwrite(entry: FolderEntry, content: bytes, secret: str) -> None:
    """Replace a file. Here and below, `secret` is the file's name for errors, or empty if it is public."""
    old = entry.status()
    if old is not None and not stat.S_ISREG(old.st_mode):
        is_folder = stat.S_ISDIR(old.st_mode)
        raise OSError(errno.EINVAL, os.strerror(errno.EISDIR) if is_folder else "not a regular file")
    if old is None or _may_be_planted(old, entry.folder_status()):
        _replace(entry, content, secret)
    elif old.st_nlink == 1 or not _write_in_place(entry, old, content, secret):
        try:
            _replace(entry, content, secret, old)
        except OSError as error:
            if error.errno not in _CANNOT_REPLACE:
                raise
            if _write_in_place(entry, old, content, secret):
                return
            if secret or not isinstance(error, _OwnerNotKept) or not old.st_mode & stat.S_IROTH:
                raise
            _replace(entry, content, secret)  # Everybody can read it, so its owner does not matter.


def _may_be_planted(file: os.stat_result, folder: os.stat_result) -> bool:
    """Whether another user may have put a file there in order to get or to damage what is written to it."""
    if sys.platform == "win32":
        return False
    is_shared = bool(folder.st_mode & (stat.S_IWGRP | stat.S_IWOTH))
    if is_shared and not is_trusted(file.st_uid) and file.st_uid != folder.st_uid:
        return True
    is_foreign = bool(folder.st_mode & stat.S_IWOTH) or folder.st_uid not in (0, own_uid(), file.st_uid)
    return file.st_nlink > 1 and is_foreign


def _replace(entry: FolderEntry, content: bytes, secret: str, old: os.stat_result | None = None) -> None:
    scratch = entry.sibling(f".{os.path.basename(entry.name)}.{os.urandom(8).hex()}")
    _create(scratch, content, secret, None if old is None else (entry, old))
    try:
        replace_file(scratch.name, entry.name, entry.folder)
    except BaseException:
        _remove(scratch)
        raise


def _create(
    entry: FolderEntry, content: bytes, secret: str, like: tuple[FolderEntry, os.stat_result] | None = None
) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | BINARY
    descriptor = entry.open(flags, _SECRET_MODE if secret else _PUBLIC_MODE)
    try:
        with open(descriptor, "wb") as file:
            if secret:
                check_new_secret(secret, descriptor)
            if like is None:
                _set_new_access(entry, descriptor, is_secret=bool(secret))
            else:
                _copy_access(*like, descriptor, is_secret=bool(secret))
            file.write(content)
            file.flush()
            sync_file(descriptor)
    except BaseException:
        _remove(entry)
        raise


def _remove(entry: FolderEntry) -> None:
    with suppress(FileNotFoundError):
        os.unlink(entry.name, dir_fd=entry.folder)


def _set_new_access(entry: FolderEntry, descriptor: int, *, is_secret: bool) -> None:
    """Let those who use a folder read a new file in it."""
    if sys.platform == "win32":
        return
    folder = entry.folder_status()
    if is_shared_folder(folder):
        os.fchmod(descriptor, GROUP_SECRET_MODE if is_secret else _PUBLIC_MODE)
    elif not is_secret or not folder.st_mode & _GROUP_AND_OTHERS:
        entry.give_to_invoking_user(descriptor)


def _copy_access(source: FolderEntry, old: os.stat_result, descriptor: int, *, is_secret: bool) -> None:
    if sys.platform == "win32":
        return
    new = os.fstat(descriptor)
    mode = _kept_mode(old, is_secret=is_secret)
    if (new.st_uid, new.st_gid) != (old.st_uid, old.st_gid):
        try:
            os.fchown(descriptor, old.st_uid, old.st_gid)
        except OSError as error:
            if new.st_uid != old.st_uid or mode & stat.S_IRWXG:
                raise _OwnerNotKept(errno.EPERM, "belongs to another user or group") from error
    _copy_attributes(source, descriptor)
    if stat.S_IMODE(os.fstat(descriptor).st_mode) != mode:
        with suppress(PermissionError):  # Not every file system has modes.
            os.fchmod(descriptor, mode)


def _kept_mode(old: os.stat_result, *, is_secret: bool) -> int:
    """Return the old mode, unless covey would refuse a secret that has it."""
    mode = old.st_mode & 0o777
    is_exposed = mode & _GROUP_AND_OTHERS and (old.st_uid, mode) != (0, GROUP_SECRET_MODE)
    if is_secret and is_exposed and sys.platform != "win32":
        return _SECRET_MODE
    return mode


def _copy_attributes(source: FolderEntry, descriptor: int) -> None:
    """Copy the access control list and the SELinux label, which Linux stores as extended attributes."""
    if sys.platform == "linux":
        with suppress(OSError), open(source.open(os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            for name in {"system.posix_acl_access", "security.selinux"} & {*os.listxattr(file.fileno())}:
                os.setxattr(descriptor, name, os.getxattr(file.fileno(), name))


def _write_in_place(entry: FolderEntry, old: os.stat_result, content: bytes, secret: str) -> bool:
    """Write into the existing file; return False if that is not permitted, or would expose a secret."""
    if _kept_mode(old, is_secret=bool(secret)) != old.st_mode & 0o777:
        return False
    try:
        descriptor = entry.open(os.O_WRONLY | BINARY | getattr(os, "O_NONBLOCK", 0))
    except OSError:
        return False
    with open(descriptor, "wb") as file:
        if not os.path.samestat(old, os.fstat(descriptor)):
            return False
        file.write(content)
        file.truncate()
        sync_file(descriptor)
    return True


def _sync_folder(entry: FolderEntry) -> None:
    """Sync the directory entry to disk on systems that support it."""
    with suppress(OSError):
        descriptor = entry.sibling(os.curdir).open(os.O_RDONLY)
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)
