"""Asks the real kernel for long time slices while a world runs.

A world never waits. If several share a processor, as in CI, refilling the caches after each default slice of a few
milliseconds costs a tenth of their CPU time. Linux grants the request from 6.12 on, and ignores it before.
"""

import ctypes
import os
import platform
import struct
from contextlib import contextmanager

_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}.get(platform.machine())
"""The number of the system call, for which glibc has no function before 2.41."""
_ATTRIBUTES = struct.Struct("=IIQiIQQQ")
"""`struct sched_attr`: size, policy, flags, nice value, priority, runtime, deadline and period."""
_LONG_SLICE = 25_000_000
"""Nanoseconds."""
_DEFAULT_SLICE = 0


@contextmanager
def long_time_slices():
    _request_slice(_LONG_SLICE)
    try:
        yield
    finally:
        _request_slice(_DEFAULT_SLICE)


def _request_slice(nanoseconds):
    """Set this thread's slice. A refusal is ignored, because it only costs time."""
    if _SCHED_SETATTR is None or os.sched_getscheduler(0) != os.SCHED_OTHER:
        return
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, os.SCHED_OTHER, 0, nice, 0, nanoseconds, 0, 0)
    ctypes.CDLL(None).syscall(_SCHED_SETATTR, 0, attributes, 0)
