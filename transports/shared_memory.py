"""Shared memory for large frames of messages between two programs on one machine.

One end writes, the other reads. In the stream, a reference replaces such a frame. The memory belongs to no file, and is
freed when the last program that has mapped it ends. Only programs of the same user can open it.
"""

from __future__ import annotations

import mmap
import os
from struct import Struct

from covey.system.memory import create_memory, open_memory

from .link import Message

_SIZE = 8 << 20
"""Octets for frames. The reader's position follows them."""
_MAPPED = _SIZE + mmap.PAGESIZE
LEAST_SHARED = 16 * 1024
_MOST = _SIZE // 4
"""Least and most octets of a frame that is sent through shared memory."""
_REFERENCE = Struct("=QQ")
"""The number of octets written before the frame, and its size."""


class MemoryWriter:
    """Memory for frames that the other end reads in order.

    Attributes:
        descriptor: the other end opens the memory with it; -1 once it has.
        takes_blocks: whether the other end also accepts references for messages of one frame.

    Raises:
        OSError: the system refuses.
    """

    def __init__(self) -> None:
        self.descriptor = create_memory(_MAPPED)
        try:
            self._view = memoryview(mmap.mmap(self.descriptor, _MAPPED))
        except BaseException:
            self.release()
            raise
        self._read = self._view[_SIZE : _SIZE + 8].cast("Q")
        self._written = 0
        self.takes_blocks = False

    def release(self) -> None:
        """Prevent further programs from opening the memory."""
        if self.descriptor >= 0:
            os.close(self.descriptor)
            self.descriptor = -1

    def place(self, messages: list[Message]) -> list[Message]:
        """Return the messages with references to their large frames; fewer than were given if the memory is full."""
        placed: list[Message] = []
        for message in messages:
            head, data = (b"", message) if isinstance(message, bytes) else (message[0], message[-1])
            if not LEAST_SHARED <= len(data) <= _MOST or not (head or self.takes_blocks):
                placed.append(message)
                continue
            begin, size = self._written, len(data)
            at = begin % _SIZE
            if at + size > _SIZE:
                begin, at = begin + _SIZE - at, 0
            if begin + size - self._read[0] > _SIZE:
                break
            self._view[at : at + size] = data
            self._written = begin + size
            placed.append([head, _REFERENCE.pack(begin, size)])
        return placed


class MemoryReader:
    """The other end of a `MemoryWriter`.

    Args:
        process: id of the writer's process, from the system.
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

    def restore(self, message: Message) -> Message:
        """Return a message with its reference replaced by the frame.

        Raises:
            ValueError: the reference is invalid.
        """
        if isinstance(message, bytes) or len(message[-1]) != _REFERENCE.size:
            return message
        begin, size = _REFERENCE.unpack(message[-1])
        at = begin % _SIZE
        if at + size > _SIZE:
            raise ValueError(f"a frame of {size} octets at {at} of the shared memory")
        data = bytes(self._view[at : at + size])
        self._read[0] = begin + size
        return [message[0], data] if message[0] else data
