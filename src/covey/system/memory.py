"""Anonymous shared memory between two local processes (Linux only)."""

from __future__ import annotations

import errno
import os
import sys


def create_memory(size: int) -> int:
    """Create fixed-size shared memory and return its descriptor.

    Raises:
        OSError: anonymous shared memory is unsupported or cannot be created.
    """
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "this system cannot share memory without a file")
    import fcntl

    if not hasattr(os, "memfd_create") or not hasattr(fcntl, "F_ADD_SEALS"):  # as in conda-forge's build
        raise OSError(errno.ENOSYS, "this Python was built without sealed shared memory")
    descriptor = os.memfd_create("covey", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    try:
        os.ftruncate(descriptor, size)
        seals = fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SEAL
        fcntl.fcntl(descriptor, fcntl.F_ADD_SEALS, seals)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def open_memory(process: int, descriptor: int, size: int) -> int:
    """Return a new descriptor for memory that another process created with `create_memory`.

    Raises:
        OSError: the descriptor is not such memory, has the wrong size, or belongs to another user.
    """
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "this system cannot share memory without a file")
    import fcntl

    if not hasattr(fcntl, "F_GET_SEALS"):
        raise OSError(errno.ENOSYS, "this Python was built without sealed shared memory")
    own = os.open(f"/proc/{process}/fd/{descriptor}", os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        is_fixed = fcntl.fcntl(own, fcntl.F_GET_SEALS) & fcntl.F_SEAL_SHRINK
        if not is_fixed or os.fstat(own).st_size != size:
            raise OSError("the descriptor is not sealed shared memory of the expected size")
    except BaseException:
        os.close(own)
        raise
    return own
