"""Notices changes of files. One thread serves the whole process, and wakes an event loop only after a change.

The thread compares what `stat` reports, which also works behind symbolic links and on mounted or remote files. A tool
may be halfway through writing, so a change is reported only once two consecutive looks agree.
"""

import asyncio
import errno
import os
import stat
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Final, Self

from covey.util import timers
from covey.util.native import native, start_thread
from covey.util.unexpected import contained

_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Errors that say nothing about a file."""
_SETTLE_TIME = 0.25
"""Seconds for which changed files must stay as they are. A copy or an editor's save takes far less."""
_PATIENCE = 4
"""Looks after which a file that keeps changing, such as a log, no longer delays the report of another one."""

Snapshot = dict[str, object]
"""The version of each file, by its path."""


class FileWatch:
    """Watches files, and the files in folders, inside its `with` block. Any of them may be missing.

    The first report comes at once. A caller that reads after each report therefore misses no change.

    Args:
        paths: the files and folders.
        interval: seconds between looks. All programs of a machine look at the same moments.
        settle_time: seconds between the two looks that must agree.
        changed: the event to set after a change, if the caller has other reasons to set it too.
        state: returns a value whose changes are reported like those of a file. It is called in the thread.
    """

    def __init__(
        self,
        paths: Iterable[str],
        interval: float,
        *,
        settle_time: float = _SETTLE_TIME,
        changed: asyncio.Event | None = None,
        state: Callable[[], object] = lambda: None,
    ) -> None:
        self._paths = tuple(paths)
        self._interval = interval
        self._settle_time = settle_time
        self._changed = changed or asyncio.Event()
        self._state = state
        self._loop = asyncio.get_running_loop()
        self._is_look_requested = False
        self._must_report = False
        # Only the thread uses the following attributes.
        self._due = -inf
        self._reported: Snapshot | None = None
        self._previous: Snapshot = {}
        self._unsettled_looks = 0
        """The looks since a change was found that is not reported yet."""
        self._unchanged_looks = 0
        """The looks since the last report that have found no change."""

    def __enter__(self) -> Self:
        _watcher.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        _watcher.remove(self)

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait for the next report; return False if `timeout` seconds pass first."""
        with suppress(TimeoutError):
            async with timers.timeout(timeout):
                await self._changed.wait()
        has_changed = self._changed.is_set()
        self._changed.clear()
        return has_changed

    def report_again(self) -> None:
        """Treat the next look as a change. The cause of a failed read may pass without one."""
        self._must_report = True

    def _look_now(self) -> None:
        self._is_look_requested = True
        _watcher.wake()

    def _report(self) -> None:
        self._changed.set()

    def _next_interval(self) -> float:
        return self._interval

    def _poll(self) -> float:
        """Look at the files if that is due, and return the monotonic time of the next look. This blocks."""
        is_requested = self._is_look_requested and not self._unsettled_looks
        if time.monotonic() < self._due and not is_requested:
            return self._due
        self._is_look_requested = False
        with contained("watching files"), suppress(OSError):  # The next look may succeed.
            self._compare(self._look())
        delay = self._settle_time if self._unsettled_looks else _until_multiple_of(self._next_interval())
        self._due = time.monotonic() + delay
        return self._due

    def _compare(self, found: Snapshot) -> None:
        is_first = self._reported is None
        if is_first or self._has_settled(found):
            self._reported = found
            self._unsettled_looks = 0
            self._unchanged_looks = 0
            self._must_report = False
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._report)
        elif self._unsettled_looks or self._must_report or found != self._reported:
            self._unsettled_looks += 1
        else:
            self._unchanged_looks += 1
        self._previous = found

    def _has_settled(self, found: Snapshot) -> bool:
        if not self._unsettled_looks:
            return False
        if found == self._previous:
            return True
        if self._unsettled_looks < _PATIENCE:
            return False
        reported = self._reported or {}
        paths = found.keys() | reported.keys()
        settled = [
            path for path in paths if reported.get(path) != found.get(path) == self._previous.get(path)
        ]
        return not all(map(os.path.isdir, settled))  # A folder changes as soon as a file in it is created.

    def _look(self) -> Snapshot:
        """Return the version of each file. Raises OSError if a lack of resources hides one."""
        found: Snapshot = {"": self._state()}
        for path in self._paths:
            try:
                status = os.stat(path)
                found[path] = _version(status)
                if stat.S_ISDIR(status.st_mode):
                    found |= _versions_in(path)
            except OSError as error:
                found[path] = _lasting(error)
        return found


def _versions_in(folder: str) -> Snapshot:
    found: Snapshot = {}
    for name in os.listdir(folder):
        path = os.path.join(folder, name)
        try:
            found[path] = _version(os.stat(path))
        except OSError as error:
            found[path] = _lasting(error)
    return found


def _version(status: os.stat_result) -> tuple[int, ...]:
    # Deployment tools may keep a file's modification time. A file that is mounted into a container only loses its last
    # link when the host replaces it.
    identity = status.st_dev, status.st_ino, status.st_nlink, status.st_mode
    return *identity, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _lasting(error: OSError) -> int | None:
    """Return the number of an error that describes a file, and raise any other."""
    if error.errno in _SHORTAGES:
        raise error
    return error.errno


def _until_multiple_of(interval: float) -> float:
    """Return the seconds until the wall clock shows a multiple of `interval`. A sleep may end slightly early."""
    delay = interval - time.time() % interval
    return delay if delay > interval / 100 else delay + interval


class _Watcher:
    """The thread of this process. It runs while there is something to watch."""

    def __init__(self) -> None:
        self._watches: set[FileWatch] = set()
        self._is_running = False
        self._lock = native("_thread", "RLock")()  # A finalizer may end a watch at any point.
        self._alarm = native("_thread", "allocate_lock")()
        """The thread sleeps by acquiring this lock, so releasing it wakes the thread."""
        self._alarm.acquire()

    def add(self, watch: FileWatch) -> None:
        with self._lock:
            if not self._is_running:
                start_thread(self._run, "covey file watcher")
                self._is_running = True
            self._watches.add(watch)
        self.wake()

    def remove(self, watch: FileWatch) -> None:
        with self._lock:
            self._watches.discard(watch)
        self.wake()

    def wake(self) -> None:
        with suppress(RuntimeError):  # The thread has not noticed the last call yet.
            self._alarm.release()

    def _run(self) -> None:
        while (due := self._poll_all()) is not None:
            self._alarm.acquire(timeout=max(0.0, due - time.monotonic()))

    def _poll_all(self) -> float | None:
        """Return the time of the next look; None if the thread must end."""
        with self._lock:
            watches = [watch for watch in self._watches.copy() if not watch._loop.is_closed()]
            self._is_running = bool(watches)
        return min((watch._poll() for watch in watches), default=None)


_watcher = _Watcher()


def _reset_after_fork() -> None:
    """Start afresh in a child, which has neither the thread nor the event loops of its parent."""
    global _watcher
    _watcher = _Watcher()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
