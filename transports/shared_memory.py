"""A shared-memory ring buffer that carries large frames between two processes on one machine.

One end writes and the other reads. In the stream, each such frame is replaced by a reference. The memory is anonymous,
and is freed when the last process that has mapped it exits. Only processes of the same user can open it.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator
from struct import Struct

from covey.system.memory import create_memory, open_memory

from .link import Message

_SIZE = 8 << 20
"""Size of the frame area. The reader's position is stored after it."""
_MAPPED = _SIZE + mmap.PAGESIZE
MIN_SHARED_SIZE = 16 * 1024
_MAX_SHARED_SIZE = _SIZE // 4
"""Minimum and maximum size of a frame sent through shared memory."""
_REFERENCE = Struct("=QQ")
"""A frame's offset, counted from the first byte ever written, and its size."""


class MemoryWriter:
    """The writing end of a shared-memory ring, which the peer reads in order.

    Attributes:
        descriptor: the file descriptor through which the peer opens the memory; -1 once it has done so.
        accepts_blocks: whether the other end also accepts references for single-frame messages.

    Raises:
        OSError: a system call fails.
    """

    def __init__(self) -> None:
        self.descriptor = create_memory(_MAPPED)
        try:
            self._memory = mmap.mmap(self.descriptor, _MAPPED)
        except BaseException:
            self.release()
            raise
        self._read = memoryview(self._memory)[_SIZE : _SIZE + 8].cast("Q")
        self._written = 0
        self.accepts_blocks = False

    def release(self) -> None:
        """Prevent any more processes from opening the memory."""
        if self.descriptor >= 0:
            os.close(self.descriptor)
            self.descriptor = -1

    def place(self, messages: list[Message]) -> list[Message]:
        """Return the messages with large frames replaced by references, stopping early if the memory is full.

        An empty first frame means that the other frames are pieces of a single frame of at least
        `MIN_SHARED_SIZE` bytes.
        """
        placed: list[Message] = []
        for message in messages:
            if isinstance(message, bytes):
                head, pieces, size = b"", [message], len(message) if self.accepts_blocks else 0
            else:
                head, pieces, size = message[0], message[1:], sum(map(len, message)) - len(message[0])
            if not MIN_SHARED_SIZE <= size <= _MAX_SHARED_SIZE:
                placed.append(message)
                continue
            begin = self._written
            at = begin % _SIZE
            if at + size > _SIZE:
                begin, at = begin + _SIZE - at, 0
            if begin + size - self._read[0] > _SIZE:
                break
            self._memory.seek(at)
            self._written = begin + sum(map(self._memory.write, pieces))
            placed.append([head, _REFERENCE.pack(begin, size)])
        return placed


class MemoryReader:
    """The other end of a `MemoryWriter`.

    Args:
        process: the writer's pid, as reported by the kernel.
        descriptor: the writer's `descriptor`.

    Raises:
        OSError: the memory cannot be opened from here.
    """

    def __init__(self, process: int, descriptor: int) -> None:
        own = open_memory(process, descriptor, _MAPPED)
        try:
            self._view = memoryview(mmap.mmap(own, _MAPPED))
        finally:
            os.close(own)
        self._read = self._view[_SIZE : _SIZE + 8].cast("Q")

    def restore(self, messages: list[Message]) -> Iterator[Message | memoryview]:
        """Yield the messages with their references replaced by the frames.

        A single-frame message is not copied. Its view is valid until the next message is requested.

        Raises:
            ValueError: a reference is invalid.
        """
        for message in messages:
            if isinstance(message, bytes) or len(message[-1]) != _REFERENCE.size:
                yield message
                continue
            begin, size = _REFERENCE.unpack(message[-1])
            at = begin % _SIZE
            if at + size > _SIZE or not size:
                raise ValueError(f"invalid shared-memory reference: {size} bytes at offset {at}")
            view = self._view[at : at + size]
            yield [message[0], bytes(view)] if message[0] else view
            self._read[0] = begin + size
