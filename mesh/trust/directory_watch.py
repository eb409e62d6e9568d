"""Watches a directory for changes with inotify, or by polling twice a second where that is unavailable."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import sys
from collections.abc import Callable
from typing import Self

_EVENTS = 0x2 | 0x4 | 0x8 | 0x40 | 0x80 | 0x100 | 0x200 | 0x400 | 0x800
"""IN_MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE, DELETE_SELF, MOVE_SELF."""
_GONE = 0x400 | 0x800 | 0x8000
"""IN_DELETE_SELF, IN_MOVE_SELF, IN_IGNORED: the directory itself is gone or was replaced."""
_DEBOUNCE = 0.05
"""Debounce delay in seconds, because writing one file causes several events."""
_POLL_INTERVAL = 0.5
"""Polling interval in seconds, used on systems without inotify and while the directory is missing."""
_READ_SIZE = 65_536


class DirectoryWatch:
    """An async context manager that runs a callback in the event loop's thread after each change.

    Args:
        path: the directory to watch. It may be missing, or be deleted and recreated.
        changed: called soon after each burst of changes; without inotify, twice a second.
    """

    def __init__(self, path: str, changed: Callable[[], None]) -> None:
        self._path = path
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._descriptor = -1
        self._has_changes = asyncio.Event()
        self._links: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._debounce_timer: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> Self:
        seen = await asyncio.to_thread(_link_targets, self._path)
        self._watch()
        self._has_changes.set()  # for changes since `seen` was read
        self._links = asyncio.create_task(self._follow_links(seen), name=f"links in {self._path}")
        return self

    async def __aexit__(self, *_: object) -> None:
        self._unwatch()
        for handle in (self._timer, self._debounce_timer):
            if handle is not None:
                handle.cancel()
        if self._links is not None:  # This comes last, because the wait can be cancelled.
            self._links.cancel()
            await asyncio.gather(self._links, return_exceptions=True)

    def _watch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._descriptor = _inotify(self._path)
        if self._descriptor >= 0:
            self._loop.add_reader(self._descriptor, self._readable)
        else:
            self._timer = self._loop.call_later(_POLL_INTERVAL, self._poll)

    def _unwatch(self) -> None:
        if self._descriptor >= 0:
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1

    def _readable(self) -> None:
        try:
            events = os.read(self._descriptor, _READ_SIZE)
        except BlockingIOError:
            return
        self._has_changes.set()
        self._schedule_callback()
        if any(mask & _GONE for mask in _masks(events)):
            self._unwatch()
            self._watch()

    async def _follow_links(self, seen: list[tuple[str, int, int, int]]) -> None:
        """Poll the targets of symbolic links twice a second, because inotify does not report changes to them."""
        while True:
            if not seen:
                await self._has_changes.wait()
            self._has_changes.clear()
            await asyncio.sleep(_POLL_INTERVAL)
            found = await asyncio.to_thread(_link_targets, self._path)
            if found != seen:
                seen = found
                self._schedule_callback()
                self._unwatch()
                self._watch()

    def _poll(self) -> None:
        self._schedule_callback()
        self._watch()

    def _schedule_callback(self) -> None:
        if self._debounce_timer is None:
            self._debounce_timer = self._loop.call_later(_DEBOUNCE, self._run_callback)

    def _run_callback(self) -> None:
        self._debounce_timer = None
        self._changed()


def _inotify(path: str) -> int:
    """Return a descriptor that becomes readable after a change, or -1 if there is no inotify or no directory."""
    if not sys.platform.startswith("linux"):
        return -1
    library = ctypes.CDLL(None, use_errno=True)
    descriptor: int = library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    if descriptor >= 0 and library.inotify_add_watch(descriptor, os.fsencode(path), _EVENTS) < 0:
        os.close(descriptor)
        return -1
    return descriptor


def _link_targets(path: str) -> list[tuple[str, int, int, int]]:
    """Return the path, device, inode and mtime behind each symbolic link to or in the directory."""
    linked = [path] if os.path.realpath(path) != os.path.abspath(path) else []
    with contextlib.suppress(OSError), os.scandir(path) as entries:
        linked += [entry.path for entry in entries if entry.is_symlink()]
    found = []
    for link in linked:
        with contextlib.suppress(OSError):
            target = os.stat(link)
            found.append((link, target.st_dev, target.st_ino, target.st_mtime_ns))
    return found


def _masks(events: bytes) -> list[int]:
    """Return the masks of inotify events, each of which is: watch(4) mask(4) cookie(4) length(4) name."""
    masks = []
    at = 0
    while at + 16 <= len(events):
        masks.append(int.from_bytes(events[at + 4 : at + 8], sys.byteorder))
        at += 16 + int.from_bytes(events[at + 12 : at + 16], sys.byteorder)
    return masks
