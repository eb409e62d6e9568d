"""Writes messages into the files of a recording.

`put` encodes messages in the caller's thread, and another thread writes them. If that thread did both, it would compete
with the node for Python's lock, and fast publishers would have to drop messages.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from .chunks import Channels, Chunk, ChunkBuilder
from .clock import steady_time
from .mcap_file import McapFile

if TYPE_CHECKING:
    from covey.mesh.topics.message import TopicMessage

_INTERVAL = 0.3
"""Seconds between two writes. Earlier messages are safe if the process is killed."""
_RETRY = 1.0
"""Seconds between attempts to write to a full disk."""
_SHARE, _MAX_CONVERSION = 0.1, 0.02
"""Time limit for converting values: as a share of the total time, and in seconds at a stretch. Beyond it, large values
are not converted."""
_CHUNK = 16 << 20
"""A chunk with this number of bytes is written at once."""
_WAITING = 512 << 20
"""Maximum number of bytes that wait for the disk; further messages are dropped and counted as missed."""
_FULL = (errno.ENOSPC, errno.EDQUOT)
"""Errors after which writing may work again, when somebody makes room."""


def free_path(path: Path) -> Path:
    """Return the first unused path of `run.mcap`, `run-2.mcap`, `run-3.mcap` ..."""
    number, free = 1, path
    while os.path.lexists(free):
        number += 1
        free = path.with_name(f"{path.stem}-{number}{path.suffix}")
    return free


class _UnwrittenChunk(NamedTuple):
    """A chunk that waits for the disk."""

    chunk: Chunk
    channels: Channels
    messages: int
    """Number of messages in the chunk."""


class RecordingWriter:
    """Writes one or more files, until it is closed.

    Args:
        path: path of the first file, which must not exist.
        split_size: size in bytes after which the next file begins.
        split_time: seconds after which the next file begins.
        notice: called with texts for the user, in the writing thread.

    Attributes:
        paths: paths of the files.
        messages: number of messages in the files.
        missed: known number of lost messages.
        unwritten: number of messages that are not in the files, known after `close`.
        failure: the error that ended the writing, for example because the disk was full until `close`; None if all is
            well. The files can be read in any case.
        kept: returns the topics that have a kept value now, each with the uuid of its publisher; None if that is
            unknown. Called in the writing thread. Every file begins with the kept values.

    Raises:
        OSError: the file exists, or cannot be written.
    """

    def __init__(
        self,
        path: Path,
        *,
        split_size: int | None = None,
        split_time: float | None = None,
        notice: Callable[[str], None],
    ) -> None:
        self.paths: list[Path] = []
        self.messages = self.missed = self.unwritten = 0
        self.failure: BaseException | None = None
        self.kept: Callable[[], Collection[tuple[str, str]] | None] = lambda: None
        self._path = path
        self._split_size, self._split_time = split_size, split_time
        self._notice = notice
        self._lock = threading.Lock()
        """Protects the builder."""
        self._chunk = min(_CHUNK, (split_size or inf) // 4)
        self._waiting: deque[_UnwrittenChunk] = deque()
        self._given = self._done = 0
        """Total bytes that were passed to the thread, and that it has processed."""
        self._accepted = self._lost = self._last = self._former = 0
        self._cut_at = self._put_at = time.monotonic()
        self._spare = _MAX_CONVERSION
        """Seconds that the next conversions may take."""
        self._has_work = threading.Event()
        self._is_closing = threading.Event()
        self._renew_builder()
        self._begin(path, self._channels)
        self._thread = threading.Thread(target=self._run, name="covey recording")
        self._thread.start()

    @property
    def size(self) -> int:
        """Total size of all files in bytes."""
        return self._former + self._file.total

    def check(self) -> None:
        """Raise the error that ended the writing, if any."""
        if self.failure is not None:
            raise self.failure

    def put(self, messages: Sequence[TopicMessage[Any]], received: int, *, waits: bool = False) -> None:
        """Queue messages for writing; `received` is in Unix nanoseconds.

        If too many bytes wait for the disk, the messages are dropped and counted as missed; with `waits`, the call
        waits instead.

        Raises:
            OSError: writing has ended, for this or another reason.
        """
        while waits and self._given - self._done > _WAITING and self.failure is None:
            time.sleep(_INTERVAL)
        self.check()
        with self._lock:
            if self._given - self._done > _WAITING:
                self._lost += len(messages) + sum([message.missed for message in messages])
                return
            self._accepted += len(messages)
            self._last = max(self._last, received)
            try:
                self._encode(messages, waits=waits)
            except BaseException:  # no memory: the chunk may end in the middle of a message
                self._builder = ChunkBuilder(self._channels)
                raise

    def _encode(self, messages: Sequence[TopicMessage[Any]], *, waits: bool) -> None:
        self._record_lost()
        self.missed += sum([message.missed for message in messages])
        now, left = time.monotonic(), iter(messages)
        spare = min(self._spare + (now - self._put_at) * _SHARE, _MAX_CONVERSION)
        while True:
            self._last = self._builder.add(left, self._last, self._chunk, inf if waits else now + spare)
            if self._builder.size <= self._chunk:
                break
            self._cut()
        self._put_at, self._spare = now, max(spare - (time.monotonic() - now), 0.0)
        if now - self._cut_at > _INTERVAL:
            self._cut()

    def miss(self, count: int) -> None:
        """Count lost messages that no later message reports in `missed`."""
        with self._lock:
            self._lost += count

    def close(self) -> None:
        """Write the queued messages, and close the file."""
        self._is_closing.set()
        self._has_work.set()
        self._thread.join()
        self.unwritten = self._accepted - self.messages

    def _renew_builder(self) -> None:
        self._channels = Channels()
        self._builder = ChunkBuilder(self._channels)

    def _record_lost(self) -> None:
        if self._lost:
            self._last += 1
            self.missed += self._lost
            self._builder.miss(self._lost, self._last)
            self._lost = 0

    def _cut(self) -> None:
        """Pass the current chunk to the thread."""
        count = self._builder.count
        chunk = self._builder.take()
        self._waiting.append(_UnwrittenChunk(chunk, self._channels, count))
        self._given += len(chunk.records)
        self._cut_at = time.monotonic()
        if self._channels.is_full:
            self._renew_builder()
        self._has_work.set()

    # -- in the thread

    def _run(self) -> None:
        try:
            self._write_all()
        except BaseException as error:  # whatever it is, the recorder must not go on as if it worked
            self.failure = error.with_traceback(None)
        try:
            self._file.close()
        except (OSError, MemoryError) as error:
            self.failure = self.failure or error.with_traceback(None)

    def _write_all(self) -> None:
        is_closing = False
        while not is_closing:
            self._has_work.wait(_INTERVAL)
            self._has_work.clear()
            is_closing = self._is_closing.is_set()
            if is_closing or time.monotonic() - self._cut_at > _INTERVAL:
                self._cut_rest()
            while self._waiting:
                waiting = self._waiting.popleft()
                self._write(waiting)
                self._done += len(waiting.chunk.records)

    def _cut_rest(self) -> None:
        """Pass the current chunk on when no more messages arrive."""
        with self._lock:
            if self._lost and self._given - self._done <= _WAITING:
                self._last = max(self._last, steady_time())
                self._record_lost()
            if self._builder.size:
                self._cut()

    def _write(self, waiting: _UnwrittenChunk) -> None:
        """Write a chunk; while the disk is full, wait and try again."""
        has_reported = False
        while True:
            try:
                self._append(waiting)
                break
            except OSError as error:
                if error.errno not in _FULL:
                    raise
                if not has_reported:
                    has_reported = True
                    self._notice(
                        f"{self.paths[-1]}: {error.strerror}; recording continues when the disk has room"
                    )
                if self._is_closing.wait(_RETRY):
                    raise
        if has_reported:
            self._notice("the disk has room again; recording continues")
        self.messages += waiting.messages

    def _append(self, waiting: _UnwrittenChunk) -> None:
        """Write a chunk; begin the next file first if it is due, or this one has no name any more."""
        is_deleted = self._file.is_deleted
        if (
            is_deleted
            or waiting.channels is not self._file.channels
            or (not self._file.is_empty and self._is_complete(waiting.chunk))
        ):
            self._next(waiting)
        if is_deleted:
            self._notice(f"{self.paths[-2]} was removed; recording continues in a new file")
        try:
            self._file.append(waiting.chunk)
        except OSError as error:
            if error.errno in _FULL or self._file.is_empty:
                raise
            self._next(waiting)
            if error.errno != errno.EFBIG:
                self._notice(f"{self.paths[-2]}: {error.strerror}; recording continues in {self.paths[-1]}")
            self._file.append(waiting.chunk)

    def _is_complete(self, chunk: Chunk) -> bool:
        """Whether a chunk must go into another file."""
        is_large = self._split_size is not None and self._file.total_with(chunk) > self._split_size
        is_late = time.monotonic() - self._began >= (self._split_time or inf)
        return is_large or is_late or self._file.is_full

    def _next(self, waiting: _UnwrittenChunk) -> None:
        """Begin the next file with the values that are kept."""
        former = self._file
        kept = None
        with suppress(OSError):  # its place on the disk is damaged
            kept = former.kept_values(self.kept(), waiting.channels, waiting.chunk.start)
        self._begin(free_path(self._path), waiting.channels, kept)
        self._former += former.total
        with suppress(OSError):
            former.close()

    def _begin(self, path: Path, channels: Channels, kept: Chunk | None = None) -> None:
        file = McapFile(path, channels)
        if kept is not None:
            try:
                file.append(kept)
            except OSError:
                file.close()
                path.unlink()
                raise
        self._file = file
        self.paths.append(path)
        self._began = time.monotonic()
