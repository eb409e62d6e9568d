"""Changes Python's signal handlers without removing those of C libraries.

A signal has two handlers: the system calls a C function, and if that is Python's, Python then calls the one that
`signal.signal` has set. A library such as ROS 2 puts its own C function first, and lets it call Python's.
`signal.getsignal` cannot see that function, and `signal.signal` removes it.
"""

import ctypes
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from covey.util.internals import get_signal_handler, set_signal_handler

_SIG_GET: Final = 2
"""Makes Windows' `signal` return the C function without changing it."""
_Action: Final = ctypes.c_void_p * 64
"""Room for the `struct sigaction` of any system. It begins with the C function."""

# Unlike with `CDLL`, calls keep the GIL, which a thread that computes would not give back for milliseconds.
if sys.platform == "win32":
    _signal = ctypes.PyDLL("ucrtbase").signal
    _signal.argtypes = ctypes.c_int, ctypes.c_void_p
    _signal.restype = ctypes.c_void_p
else:
    _sigaction = ctypes.PyDLL(None).sigaction


def c_handler(number: int) -> int | None:
    """Return the address of the C function that handles a signal; None if the signal has its default action."""
    if sys.platform == "win32":
        address: int | None = _signal(number, _SIG_GET)
        return address
    else:  # noqa: RET505 - for type checkers
        action = _Action()
        _sigaction(number, None, action)
        return action[0]


def save_c_handler(number: int) -> Callable[[], object]:
    """Return a function that reinstalls the C function that handles a signal now, with its flags."""
    if sys.platform == "win32":
        address = c_handler(number)
        # Windows restores the default action for a moment when a signal arrives.
        return lambda: address is None or _signal(number, address)
    else:  # noqa: RET505 - for type checkers
        action = _Action()
        _sigaction(number, None, action)
        return partial(_sigaction, number, action, None)


def replace_python_handler(number: int, handler: Any) -> None:
    """Replace one Python function that handles a signal with another, and keep the C function and its flags."""
    # Each blocking call comes here twice, so this inlines `save_c_handler`.
    if sys.platform == "win32":
        address = c_handler(number)
        try:
            set_signal_handler(number, handler)
        finally:
            # Windows restores the default action for a moment when a signal arrives.
            if address is not None and get_signal_handler(number) is handler:
                _signal(number, address)
    else:
        action = _Action()
        _sigaction(number, None, action)
        try:
            set_signal_handler(number, handler)
        finally:  # The handler of a pending signal may have raised, or may have set another one.
            if get_signal_handler(number) is handler:
                _sigaction(number, action, None)


def set_exit_status(status: int) -> None:
    """Change the status of a process that is already exiting. Python ignores `sys.exit` in an exit hook."""
    if sys.platform == "win32":
        # The C library of Windows passes no argument to an exit hook, so the remaining hooks are skipped.
        for stream in filter(None, (sys.stdout, sys.stderr)):
            stream.flush()
        os._exit(status)
    else:
        # The C library calls `_exit(status)` after Python has run its other hooks and closed its files.
        library = ctypes.CDLL(None)
        library["__cxa_atexit"](library["_exit"], ctypes.c_void_p(status), None)
