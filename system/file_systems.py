"""Operations on whole trees of files that differ between systems: flushing, mounts, times and locks."""

import ctypes
import errno
import os
import re
import stat
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache

from .files import sync_file

_UNSUPPORTED = (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP)
_MAX_SINGLE_FLUSHES = 64
"""More files than this are flushed with their whole file system, because each flush waits for the disk."""
_WITH_TRUE_TIMES = {
    0xEF53: "ext4",
    0x58465342: "XFS",
    0x9123683E: "Btrfs",
    0xF2F52010: "F2FS",
    0x2FC12FC1: "ZFS",
}
"""The file systems of `has_true_times`, by their `f_type` in statfs(2)."""


@cache
def _c_function(name: str) -> Callable[..., int] | None:
    return getattr(ctypes.CDLL(None, use_errno=True), name, None)


def flush(paths: Collection[bytes], on_progress: Callable[[], object] = lambda: None) -> None:
    """Write files and folders of one file system to the disk, so that they survive a power failure."""
    is_many = len(paths) > _MAX_SINGLE_FLUSHES
    sync_all = _c_function("syncfs") if sys.platform == "linux" and is_many else None
    for number, path in enumerate(paths, 1):
        if sys.platform == "win32" and os.path.isdir(path):
            continue  # Windows cannot open a folder this way, and NTFS logs its changes in order.
        descriptor = os.open(path, os.O_RDWR if sys.platform == "win32" else os.O_RDONLY)
        try:
            if sync_all is not None:
                if sync_all(descriptor):
                    raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)
                return
            # On macOS, the last flush also empties the disk's cache for all earlier ones.
            _flush_one(descriptor, is_last=number == len(paths))
        finally:
            os.close(descriptor)
        on_progress()


def _flush_one(descriptor: int, *, is_last: bool) -> None:
    try:
        if is_last:
            sync_file(descriptor)
        else:
            os.fsync(descriptor)
    except OSError as error:
        is_folder = stat.S_ISDIR(os.fstat(descriptor).st_mode)
        if not (is_folder and error.errno in _UNSUPPORTED):  # Some network file systems flush only files.
            raise


def mount_points() -> set[bytes]:
    """Return the mount points that Linux lists. They include bind mounts, which a device number does not reveal."""
    with suppress(OSError), open("/proc/self/mountinfo", "rb") as table:
        escaped = [line.split(b" ")[4] for line in table]
        return {re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), path) for path in escaped}
    return set()


def has_true_times(path: bytes) -> bool:
    """Whether a file is on a file system that gives a flushed file a new ctime at its next write.

    tmpfs misses writes through a mapping, NFS caches times, and FAT, FUSE and images may have no real ctime.
    """
    statfs = _c_function("statfs") if sys.platform == "linux" else None
    fields = (ctypes.c_ulong * 32)()
    return statfs is not None and statfs(path, fields) == 0 and fields[0] in _WITH_TRUE_TIMES


def try_lock(descriptor: int) -> bool:
    """Lock an open file until it is closed. Return False if another open file has the lock, even in this process.

    Raises:
        OSError: the file system has no locks.
    """
    try:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        else:
            from fcntl import LOCK_EX, LOCK_NB, flock

            flock(descriptor, LOCK_EX | LOCK_NB)
    except BlockingIOError, PermissionError:
        return False
    return True
