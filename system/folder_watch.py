"""Notices changes in a folder at once and without frequent looks, where Linux reports them with inotify."""

import asyncio
import ctypes
import os
import sys
from contextlib import suppress
from typing import Self

from .file_watch import FileWatch, Snapshot

_EVENTS = 0x2 | 0x4 | 0x8 | 0x40 | 0x80 | 0x100 | 0x200 | 0x400 | 0x800
"""IN_MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE, DELETE_SELF, MOVE_SELF."""
_INTERVAL = 0.5
"""Seconds between looks without inotify, and at a folder that is missing or involves symbolic links."""
_NOTIFIED_INTERVAL = 10.0
"""Seconds between looks with inotify, which does not report what other machines write to a network file system."""
_READ_SIZE = 65_536


class FolderWatch(FileWatch):
    """A `FileWatch` of one folder. Each takes one of the 128 inotify instances that Linux grants a user by default."""

    def __init__(self, path: str, changed: asyncio.Event | None = None) -> None:
        super().__init__([path], _INTERVAL, changed=changed)
        self._path = path
        self._descriptor = -1
        self._is_notified = False
        self._has_links = False

    def __enter__(self) -> Self:
        super().__enter__()
        self._descriptor = _open_inotify()
        if self._descriptor >= 0:
            self._loop.add_reader(self._descriptor, self._readable)
        return self

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        if self._descriptor >= 0:
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1

    def _readable(self) -> None:
        with suppress(BlockingIOError):
            os.read(self._descriptor, _READ_SIZE)
        if not self._is_look_requested:
            self._look_now()

    def _report(self) -> None:
        if self._descriptor >= 0:  # The path may lead to a new folder now.
            number = ctypes.CDLL(None).inotify_add_watch(self._descriptor, os.fsencode(self._path), _EVENTS)
            self._is_notified = number >= 0
        super()._report()

    def _next_interval(self) -> float:
        is_covered = self._is_notified and not self._has_links
        # The first look after a report finds what has changed before inotify was watching, and repeats a failed read.
        has_just_reported = self._unchanged_looks == 0
        return _NOTIFIED_INTERVAL if is_covered and not has_just_reported else _INTERVAL

    def _look(self) -> Snapshot:
        found = super()._look()
        if found != self._previous:
            is_behind_link = os.path.realpath(self._path) != os.path.abspath(self._path)
            self._has_links = is_behind_link or any(map(os.path.islink, found))
        return found


def _open_inotify() -> int:
    """Return a new inotify descriptor, or -1 if there is none."""
    if not sys.platform.startswith("linux"):
        return -1
    descriptor: int = ctypes.CDLL(None).inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    return descriptor
