"""Protects a daemon from its log: lines that cannot be written are dropped and counted, and never block or raise."""

import io
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO

from covey.system.terminal import unbuffered

MAX_BUFFERED = 1 << 20
"""Bytes that are held for a stalled reader. Further lines are dropped."""
_STALL_TIMEOUT = 1.0
"""Seconds without progress after which an exiting command abandons its buffered lines."""
_RETRY_DELAY = 0.01
"""Seconds before retrying a write that would block."""
_WRITE_SIZE = 4096
"""Bytes in one write, so that a slow reader shows its progress."""


class LogBuffer(io.RawIOBase):
    """Passes writes to a stream from a thread.

    Args:
        stream: the standard stream to write to.
        report: gets the notice of dropped lines once the stream accepts data again. Default: the stream itself.
    """

    def __init__(self, stream: TextIO, report: Callable[[bytes], object] | None = None) -> None:
        self._stream = stream
        self._output = unbuffered(stream)
        self._report = report or self.write
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._dropped = 0
        self._is_mid_line = False
        self._was_cut = False
        self._is_finished = False
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the descriptor of the stream."""
        return self._stream.fileno()

    def write(self, data: Any, /) -> int:
        """Queue data, or drop it if the buffer is full."""
        chunk = bytes(data)
        with self._changed:
            if self._size >= MAX_BUFFERED:
                self._dropped += chunk.count(b"\n")
            elif chunk:
                self._chunks.append(chunk)
                self._size += len(chunk)
                self._changed.notify_all()
        return len(chunk)

    def finish(self) -> None:
        """Wait for the queued data for as long as the reader makes progress, and end the thread."""
        with self._changed:
            while self._size and self._changed.wait(_STALL_TIMEOUT):
                pass
            self._is_finished = True
            self._changed.notify_all()

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._chunks or self._is_finished)
                if not self._chunks:
                    return
                chunk = self._chunks.popleft()
            rest = self._write_out(chunk)
            with self._changed:
                self._size -= len(chunk)
                self._dropped += rest.count(b"\n")
                has_caught_up = not rest and not self._size and not self._is_mid_line
                if self._dropped and has_caught_up:
                    dropped = self._dropped
                    self._dropped = 0
                    self._report(
                        b"covey: %d lines were dropped, because the log was not writable\n" % dropped
                    )
                self._changed.notify_all()

    def _write_out(self, chunk: bytes) -> bytes:
        """Write a chunk, and return the part that was refused."""
        at = 0
        try:
            if self._was_cut:  # The next line must not continue the one that a full disk cut off.
                self._was_cut = not self._output.write(b"\n")
            while at < len(chunk):
                written = self._output.write(chunk[at : at + _WRITE_SIZE])
                if not written:  # Another program that shares the stream has made it non-blocking.
                    time.sleep(_RETRY_DELAY)
                    continue
                at += written
                self._is_mid_line = chunk[at - 1 : at] != b"\n"
                with self._changed:
                    self._changed.notify_all()
        except OSError, ValueError:
            self._was_cut = self._is_mid_line
        return chunk[at:]


class _Terminal(io.RawIOBase):
    """Writes to a terminal until it is closed. A background job that outlives its shell gets no SIGHUP."""

    def __init__(self, stream: TextIO) -> None:
        self._output = unbuffered(stream)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._output.fileno()

    def isatty(self) -> bool:
        return self._output.isatty()

    def write(self, data: Any, /) -> int | None:
        try:
            return self._output.write(data)
        except OSError:
            return len(data)


def buffer_logs(stack: ExitStack, *, with_stdout: bool) -> None:
    """Replace standard error, and optionally standard output, until the stack closes.

    Terminals get no queue, because a live view must have left the screen before Ctrl-Z takes effect.
    """
    errors = None
    if sys.stderr.isatty():
        stack.enter_context(redirect_stderr(_guarded(sys.stderr)))
    elif _is_file(sys.stderr):
        errors = stack.enter_context(_buffered(sys.stderr))
        stack.enter_context(redirect_stderr(errors))
    if with_stdout and sys.stdout.isatty():
        stack.enter_context(redirect_stdout(_guarded(sys.stdout)))
    elif with_stdout and _is_file(sys.stdout):
        if errors is not None and _is_same_file(errors, sys.stdout):
            output = errors  # One queue keeps the lines of both streams in order.
        else:
            output = stack.enter_context(_buffered(sys.stdout, unbuffered(sys.stderr).write))
        stack.enter_context(redirect_stdout(output))


@contextmanager
def _buffered(stream: TextIO, report: Callable[[bytes], object] | None = None) -> Iterator[TextIO]:
    buffer: Any = LogBuffer(stream, report)
    try:
        yield io.TextIOWrapper(buffer, stream.encoding, "backslashreplace", write_through=True)
    finally:
        buffer.finish()


def _guarded(terminal: TextIO) -> TextIO:
    if sys.platform == "win32" or not _is_file(terminal):  # A console ends its programs when it is closed.
        return terminal
    buffer = io.BufferedWriter(_Terminal(terminal))
    return io.TextIOWrapper(buffer, terminal.encoding, "backslashreplace", line_buffering=True)


def _is_same_file(first: TextIO, second: TextIO) -> bool:
    status = os.fstat(first.fileno())
    # On Windows, all pipes have the inode 0.
    return bool(status.st_ino) and os.path.samestat(status, os.fstat(second.fileno()))


def _is_file(stream: TextIO) -> bool:
    try:
        stream.fileno()
    except OSError, ValueError:
        return False
    return True
