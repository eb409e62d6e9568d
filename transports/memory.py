"""Reduces allocation costs with per-thread buffers and by tuning the allocator to keep freed blocks.

glibc's allocator maps every block of 128 KiB or more separately, and unmaps it when it is freed. It also trims
free memory at the top of its heap. A program that moves messages of 64 KiB, or batches of small ones, then pays
for new, zeroed pages each time, which halved the throughput of an encrypted stream. Both thresholds rise to the size of
the largest such block that was ever freed, so freeing a large one once is enough; its pages are never touched.
"""

import threading
from functools import cache
from mmap import ACCESS_COPY, mmap

_MAX_KEPT_SIZE = 8 << 20
_MAX_BUFFER_SIZE = 1 << 20
_RECEIVE_BUFFER_SIZE = 2 << 20
"""This is large because a message that is split between two reads is copied twice."""


@cache
def keep_freed_memory() -> None:
    """Make the allocator keep freed blocks of up to 8 MiB, and up to 16 MiB of free memory in a heap.

    With other allocators this is cheap and has no effect. Only the first call does anything.
    """
    bytes(_MAX_KEPT_SIZE)


class _ThreadBuffers(threading.local):
    view = memoryview(b"")
    receive: memoryview | None = None


_thread_buffers = _ThreadBuffers()


def receive_buffer() -> memoryview:
    """Return this thread's receive buffer. Callers must copy any data that they want to keep."""
    view = _thread_buffers.receive
    if view is None:
        keep_freed_memory()
        # Unlike those of a bytearray, the pages of a mapping take memory only when they are used.
        view = memoryview(mmap(-1, _RECEIVE_BUFFER_SIZE, access=ACCESS_COPY))
        _thread_buffers.receive = view
    return view


def shared_buffer(size: int) -> memoryview:
    """Return this thread's encryption buffer. The caller must have finished with it before the thread's next call.

    Fresh memory would have to be zeroed first, and would evict useful data from the CPU cache.
    """
    view = _thread_buffers.view
    if len(view) < size:
        view = memoryview(bytearray(size))
        if size <= _MAX_BUFFER_SIZE:
            _thread_buffers.view = view
    return view
