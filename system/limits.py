"""This process's resource usage and limits."""

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING or sys.platform != "win32":
    import resource  # A later import could fail for lack of a descriptor.

FILE_LIMIT_REMEDY: Final = (
    "raise the hard limit: `ulimit -n 65536` as root, LimitNOFILE=65536 in a systemd unit, "
    "or `--ulimit nofile=65536` for a container"
)
_MAX_FILES: Final = 10_240 if sys.platform == "darwin" else 65_536
"""The open-file limit to request. macOS allows no more (OPEN_MAX), even if its hard limit is infinite. The cap
matters elsewhere too: some child programs close every descriptor up to the limit, which takes minutes for a billion.
"""


def file_limit() -> int | None:
    """Return how many files this process may open; None if there is no limit."""
    if sys.platform == "win32":
        return None
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


def raise_file_limit() -> None:
    """Raise the open-file limit if it is low and the OS allows it. The default on macOS is 256."""
    if sys.platform == "win32":
        return  # This system has no such limit.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _MAX_FILES if hard == resource.RLIM_INFINITY else min(hard, _MAX_FILES)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with suppress(OSError, ValueError):  # A sandbox may forbid it.
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def resident_memory() -> int:
    """Return this process's resident memory in bytes, or its peak on macOS."""
    if sys.platform == "win32":
        return _working_set()
    try:
        with open("/proc/self/statm", encoding="ascii") as file:
            return int(file.read().split()[1]) * resource.getpagesize()
    except OSError:
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def _working_set() -> int:
    """Return the field WorkingSetSize of `PROCESS_MEMORY_COUNTERS` (GetProcessMemoryInfo)."""
    if sys.platform != "win32":
        raise OSError("not Windows")
    import ctypes

    class Counters(ctypes.Structure):
        _fields_ = (("size", ctypes.c_uint32), ("faults", ctypes.c_uint32), ("sizes", ctypes.c_size_t * 8))

    counters = Counters(ctypes.sizeof(Counters))
    this_process = ctypes.c_void_p(-1)
    get_info = ctypes.windll.kernel32.K32GetProcessMemoryInfo
    if not get_info(this_process, ctypes.byref(counters), counters.size):
        raise ctypes.WinError()
    return int(counters.sizes[1])
