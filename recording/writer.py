"""Writes messages to the files of a recording.

`put` encodes messages in the caller's thread, and another thread writes them. If that thread did both, it would compete
with the node for the GIL, and fast publishers would have to drop messages.
"""

import errno
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

from covey.mesh.topics.message import TopicMessage

from .chunks import Channels, Chunk, ChunkBuilder
from .clock import steady_time
from .mcap_file import McapFile

_FLUSH_INTERVAL = 0.3
"""Seconds between writes. Earlier messages are safe if the process is killed."""
_RETRY_DELAY = 1.0
"""Seconds between attempts to write to a full disk."""
_CONVERSION_SHARE = 0.1
"""The fraction of the elapsed time for converting values to JSON. Beyond it, large values are stored unchanged."""
_MAX_CONVERSION = 0.02
"""Seconds of the longest burst of conversions."""
_CHUNK_SIZE = 16 << 20
"""A chunk is written as soon as it reaches this size in bytes."""
_MAX_QUEUED_BYTES = 512 << 20
"""Limit on data queued for the disk; further messages are dropped and counted as missed."""
_DISK_FULL = (errno.ENOSPC, errno.EDQUOT)
"""Errors that go away when disk space is freed."""


def free_path(path: Path) -> Path:
    """Return the first unused path of `run.mcap`, `run-2.mcap`, `run-3.mcap` ..."""
    number = 1
    free = path
    while os.path.lexists(free):
        number += 1
        free = path.with_name(f"{path.stem}-{number}{path.suffix}")
    return free


class _QueuedChunk(NamedTuple):
    """A chunk that is queued for writing."""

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
        notice: called with messages for the user, in the writing thread.
        resume: whether to begin with the next free name if `path` exists.

    Attributes:
        paths: paths of the files.
        messages: number of messages in the files.
        missed: number of messages known to be lost.
        unwritten: number of accepted messages that could not be written; set by `close`.
        failure: the error that stopped the writer, such as a disk that was still full at `close`; None if there was
            none. The files remain readable either way.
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
        resume: bool = False,
    ) -> None:
        self.paths: list[Path] = []
        self.messages = 0
        self.missed = 0
        self.unwritten = 0
        self.failure: BaseException | None = None
        self.kept: Callable[[], Collection[tuple[str, str]] | None] = lambda: None
        self._path = path
        self._split_size = split_size
        self._split_time = split_time
        self._notice = notice
        self._lock = threading.Lock()
        """Protects the builder."""
        self._chunk_size = min(_CHUNK_SIZE, (split_size or inf) // 4)
        self._queue: deque[_QueuedChunk] = deque()
        self._bytes_queued = 0
        self._bytes_written = 0
        """Total bytes that were passed to the thread, and that it has processed."""
        self._accepted = 0
        self._lost = 0
        self._last_time = 0
        self._closed_size = 0
        self._flushed_at = time.monotonic()
        self._put_at = self._flushed_at
        self._conversion_budget = _MAX_CONVERSION
        """Remaining conversion time in seconds."""
        self._has_work = threading.Event()
        self._is_closing = threading.Event()
        self._reset_builder()
        self._open_file(free_path(path) if resume else path, self._channels)
        self._thread = threading.Thread(target=self._run, name="covey recording")
        self._thread.start()

    @property
    def size(self) -> int:
        """Total size of all files in bytes."""
        return self._closed_size + self._file.total

    def check(self) -> None:
        """Raise the error that stopped the writer, if any."""
        if self.failure is not None:
            raise self.failure

    def put(self, messages: Sequence[TopicMessage[Any]], received: int, *, block: bool = False) -> None:
        """Queue messages for writing; `received` is in Unix nanoseconds.

        If the write queue is full, the messages are dropped and counted as missed; with `block`, the call
        waits instead.

        Raises:
            OSError: the writer has stopped; `failure` is raised, whatever its type.
        """
        while block and self._bytes_queued - self._bytes_written > _MAX_QUEUED_BYTES and self.failure is None:
            time.sleep(_FLUSH_INTERVAL)
        self.check()
        with self._lock:
            if self._bytes_queued - self._bytes_written > _MAX_QUEUED_BYTES:
                self._lost += len(messages) + sum([message.missed for message in messages])
                return
            self._accepted += len(messages)
            self._last_time = max(self._last_time, received)
            try:
                self._encode(messages, block=block)
            except BaseException:  # After a MemoryError, the chunk may end in the middle of a message.
                self._builder = ChunkBuilder(self._channels)
                raise

    def _encode(self, messages: Sequence[TopicMessage[Any]], *, block: bool) -> None:
        self._record_lost()
        self.missed += sum([message.missed for message in messages])
        now = time.monotonic()
        remaining = iter(messages)
        budget = min(self._conversion_budget + (now - self._put_at) * _CONVERSION_SHARE, _MAX_CONVERSION)
        until = inf if block else now + budget
        while True:
            self._last_time = self._builder.add(remaining, self._last_time, self._chunk_size, until)
            if self._builder.size <= self._chunk_size:
                break
            self._flush_chunk()
        self._put_at = now
        self._conversion_budget = max(budget - (time.monotonic() - now), 0.0)
        if now - self._flushed_at > _FLUSH_INTERVAL:
            self._flush_chunk()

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

    def _reset_builder(self) -> None:
        self._channels = Channels()
        self._builder = ChunkBuilder(self._channels)

    def _record_lost(self) -> None:
        if self._lost:
            self._last_time += 1
            self.missed += self._lost
            self._builder.miss(self._lost, self._last_time)
            self._lost = 0

    def _flush_chunk(self) -> None:
        """Queue the current chunk for the writer thread."""
        count = self._builder.count
        chunk = self._builder.take()
        self._queue.append(_QueuedChunk(chunk, self._channels, count))
        self._bytes_queued += len(chunk.records)
        self._flushed_at = time.monotonic()
        if self._channels.is_full:
            self._reset_builder()
        self._has_work.set()

    # -- the writer thread

    def _run(self) -> None:
        try:
            self._write_all()
        except BaseException as error:  # The recorder must learn of every error.
            self.failure = error.with_traceback(None)
        try:
            self._file.close()
        except (OSError, MemoryError) as error:
            self.failure = self.failure or error.with_traceback(None)

    def _write_all(self) -> None:
        is_closing = False
        while not is_closing:
            self._has_work.wait(_FLUSH_INTERVAL)
            self._has_work.clear()
            is_closing = self._is_closing.is_set()
            if is_closing or time.monotonic() - self._flushed_at > _FLUSH_INTERVAL:
                self._flush_idle()
            while self._queue:
                queued = self._queue.popleft()
                self._write(queued)
                self._bytes_written += len(queued.chunk.records)

    def _flush_idle(self) -> None:
        """Queue the current chunk if no new message has triggered a flush."""
        with self._lock:
            if self._lost and self._bytes_queued - self._bytes_written <= _MAX_QUEUED_BYTES:
                self._last_time = max(self._last_time, steady_time())
                self._record_lost()
            if self._builder.size:
                self._flush_chunk()

    def _write(self, queued: _QueuedChunk) -> None:
        """Write a chunk; while the disk is full, wait and try again."""
        has_reported = False
        while True:
            try:
                self._append(queued)
                break
            except OSError as error:
                if error.errno not in _DISK_FULL:
                    raise
                if not has_reported:
                    has_reported = True
                    self._notice(
                        f"{self.paths[-1]}: {error.strerror}; recording will resume when space is available"
                    )
                if self._is_closing.wait(_RETRY_DELAY):
                    raise
        if has_reported:
            self._notice("disk space is available again; recording resumed")
        self.messages += queued.messages

    def _append(self, queued: _QueuedChunk) -> None:
        """Write a chunk; roll over first if a new file is due or the current one was deleted."""
        is_deleted = self._file.is_deleted
        is_unusable = is_deleted or queued.channels is not self._file.channels
        if is_unusable or (not self._file.is_empty and self._needs_new_file(queued.chunk)):
            self._roll_over(queued)
        if is_deleted:
            self._notice(f"{self.paths[-2]} was removed; recording continues in a new file")
        try:
            self._file.append(queued.chunk)
        except OSError as error:
            if error.errno in _DISK_FULL or self._file.is_empty:
                raise
            self._roll_over(queued)
            if error.errno != errno.EFBIG:
                self._notice(f"{self.paths[-2]}: {error.strerror}; recording continues in {self.paths[-1]}")
            self._file.append(queued.chunk)

    def _needs_new_file(self, chunk: Chunk) -> bool:
        """Whether a chunk must go into another file."""
        is_large = self._split_size is not None and self._file.total_with(chunk) > self._split_size
        is_late = time.monotonic() - self._opened_at >= (self._split_time or inf)
        return is_large or is_late or self._file.is_full

    def _roll_over(self, queued: _QueuedChunk) -> None:
        """Start the next file, beginning with the kept values."""
        previous = self._file
        kept = None
        with suppress(OSError):  # The old file may be unreadable.
            kept = previous.kept_values(self.kept(), queued.channels, queued.chunk.start)
        self._open_file(free_path(self._path), queued.channels, kept)
        self._closed_size += previous.total
        with suppress(OSError):
            previous.close()

    def _open_file(self, path: Path, channels: Channels, kept: Chunk | None = None) -> None:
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
        self._opened_at = time.monotonic()
