"""Shared memory for frames of megabytes, such as camera images. Each is written once for all of its readers.

A frame takes the first gap that is large enough. So a steady stream reuses the same pages, and the memory in use
follows the size of the messages, although the address range is fixed.
"""

import mmap
import os
from bisect import insort
from collections.abc import Callable
from operator import attrgetter
from typing import Final

from covey.system.memory import create_memory, release_pages

MAX_FRAME_SIZE: Final = (64 << 20) + (64 << 10)
"""64 MiB of data, and room for an array's header and a message's properties."""
ARENA_SIZE: Final = 2 * MAX_FRAME_SIZE
"""A stopped reader can hold half of it."""


class _Slot:
    """The place of one frame.

    Attributes:
        frame: identifies the content, which is therefore kept alive.
        readers: for each reader, a function that returns whether it still needs the frame.
    """

    __slots__ = ("end", "frame", "offset", "readers")

    def __init__(self, offset: int, frame: bytes) -> None:
        self.offset = offset
        self.end = offset + _in_whole_pages(len(frame))
        self.frame = frame
        self.readers: list[Callable[[], bool]] = []


class Arena:
    """The writing end. Readers map `ARENA_SIZE` bytes of `descriptor`.

    Raises:
        OSError: a system call fails.
    """

    def __init__(self) -> None:
        self.descriptor = create_memory(ARENA_SIZE)
        try:
            self._memory = mmap.mmap(self.descriptor, ARENA_SIZE)
        except BaseException:
            os.close(self.descriptor)
            raise
        self._slots: list[_Slot] = []
        """Sorted by offset."""
        self._allocated_end = 0
        """The pages before this offset may take memory."""
        self._recent_end = 0
        """The end of the frames that were placed since the last `trim`."""

    def place(self, frame: bytes, is_needed: Callable[[], bool]) -> int | None:
        """Return the offset of a frame, which stays there while `is_needed`; None if there is no room."""
        slot = next((slot for slot in self._slots if slot.frame is frame), None)
        if slot is None:
            slot = self._write(frame)
        if slot is None:
            return None
        slot.readers.append(is_needed)
        return slot.offset

    def _write(self, frame: bytes) -> _Slot | None:
        self._free_slots()
        offset = 0
        for other in self._slots:
            if offset + len(frame) <= other.offset:
                break
            offset = other.end
        if offset + len(frame) > ARENA_SIZE:
            return None
        self._memory[offset : offset + len(frame)] = frame
        slot = _Slot(offset, frame)
        insort(self._slots, slot, key=attrgetter("offset"))
        self._recent_end = max(self._recent_end, slot.end)
        self._allocated_end = max(self._allocated_end, slot.end)
        return slot

    def _free_slots(self) -> None:
        for slot in self._slots:
            slot.readers = [is_needed for is_needed in slot.readers if is_needed()]
        self._slots = [slot for slot in self._slots if slot.readers]

    def trim(self) -> bool:
        """Release the pages that were not used since the last call. Return whether any are left."""
        self._free_slots()
        unused_from = self._recent_end
        for slot in self._slots:
            release_pages(self._memory, unused_from, slot.offset)
            unused_from = max(unused_from, slot.end)
        release_pages(self._memory, unused_from, self._allocated_end)
        self._allocated_end = unused_from
        self._recent_end = 0
        return self._allocated_end > 0

    def close(self) -> None:
        """Stop writing. Readers keep what they have mapped."""
        self._slots.clear()
        self._memory.close()
        os.close(self.descriptor)


def _in_whole_pages(size: int) -> int:
    pages = (size + mmap.PAGESIZE - 1) // mmap.PAGESIZE
    return pages * mmap.PAGESIZE
