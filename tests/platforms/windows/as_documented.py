"""Adds documented Windows behaviour that wine lacks. Import this module, or run it in place of `covey`.

In the second case, a line on standard input closes the console.
"""

import ctypes
import errno
import os
import sys
import threading
from ctypes import wintypes

CTRL_CLOSE_EVENT = 2
PROCESS_QUERY_LIMITED_INFORMATION = 0x1000
STILL_ACTIVE = 259

system = ctypes.windll.kernel32
end_process = os.kill


def close_console() -> None:
    """Call the handlers in a separate thread until one returns true, and then exit immediately."""
    ctypes.windll.kernelbase.CtrlRoutine(CTRL_CLOSE_EVENT)
    system.TerminateProcess(wintypes.HANDLE(-1), 1)


def kill(process: int, number: int) -> None:
    """Fail to terminate a process that has exited while others still hold a handle to it (TerminateProcess)."""
    handle, status = system.OpenProcess(PROCESS_QUERY_LIMITED_INFORMATION, 0, process), wintypes.DWORD()
    if system.GetExitCodeProcess(handle, ctypes.byref(status)) and status.value != STILL_ACTIVE:
        raise PermissionError(errno.EACCES, "Access is denied", None, 5)
    end_process(process, number)


os.kill = kill

if __name__ == "__main__":
    from covey.tools.main import run

    threading.Thread(target=lambda: os.read(0, 100) and close_console(), daemon=True).start()
    sys.exit(run(sys.argv[1:]))
