"""Anonymous shared memory between two local processes (Linux only)."""

import errno
import mmap
import os
import sys
from contextlib import suppress
from typing import Final

# A Python that was built with old headers, such as conda-forge's, lacks these constants and `os.memfd_create`.
_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_F_ADD_SEALS = 1033
_F_GET_SEALS = 1034
_F_SEAL_SEAL = 1
_F_SEAL_SHRINK = 2
_F_SEAL_GROW = 4
_NAME: Final = "covey"


def create_memory(size: int) -> int:
    """Create fixed-size shared memory and return its descriptor.

    Raises:
        OSError: anonymous shared memory is unsupported or cannot be created.
    """
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "this system cannot share memory without a file")
    import fcntl

    create = getattr(os, "memfd_create", _create_with_libc)
    descriptor = create(_NAME, _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    try:
        os.ftruncate(descriptor, size)
        fcntl.fcntl(descriptor, _F_ADD_SEALS, _F_SEAL_SHRINK | _F_SEAL_GROW | _F_SEAL_SEAL)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def _create_with_libc(name: str, flags: int) -> int:
    try:
        import ctypes

        create = ctypes.CDLL(None, use_errno=True).memfd_create
    except ImportError, AttributeError:
        raise OSError(errno.ENOSYS, "neither this Python nor its C library has memfd_create") from None
    descriptor: int = create(name.encode(), flags)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def release_pages(memory: mmap.mmap, begin: int, end: int) -> None:
    """Return a range of whole pages to the system, in all processes that map them. They then read as zeros."""
    if sys.platform == "linux" and begin < end:
        with suppress(OSError):  # Some sandboxes lack this call. The pages then stay.
            memory.madvise(mmap.MADV_REMOVE, begin, end - begin)


def open_memory(process: int, descriptor: int, size: int) -> int:
    """Return a new descriptor for memory that another process created with `create_memory`.

    Raises:
        OSError: the descriptor is not such memory, has the wrong size, or belongs to another user.
    """
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "this system cannot share memory without a file")
    import fcntl

    own = os.open(f"/proc/{process}/fd/{descriptor}", os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        is_fixed = fcntl.fcntl(own, _F_GET_SEALS) & _F_SEAL_SHRINK
        if not is_fixed or os.fstat(own).st_size != size:
            raise OSError("the descriptor is not sealed shared memory of the expected size")
    except BaseException:
        os.close(own)
        raise
    return own
