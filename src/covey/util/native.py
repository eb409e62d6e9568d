"""Python's original threads, locks and blocking functions, even if gevent has replaced them.

gevent's versions let other greenlets run while one waits. An event loop that several threads share needs the originals.
"""

import sys
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

from covey.errors import StateError

POLLIN: Final = 1
POLLPRI: Final = 2
POLLOUT: Final = 4
POLLERR: Final = 8
POLLHUP: Final = 16
"""Constants of `select` that are missing on Windows; they have the same values everywhere else."""


def is_patched() -> bool:
    """Return whether gevent has replaced Python's threads or sockets. gunicorn does so after importing the program."""
    patched = getattr(sys.modules.get("gevent.monkey"), "saved", ())
    return "threading" in patched or "socket" in patched


def check_not_eventlet() -> None:
    """Raise StateError if eventlet has replaced Python's threads or `select`, because waits would then never end."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and any(map(patcher.is_monkey_patched, ("thread", "select"))):
        raise StateError(
            "covey cannot run in a program that eventlet has patched; use gevent or plain threads instead, "
            "as with `gunicorn --worker-class gevent` or `celery worker --pool gevent`"
        )


def native(module: str, name: str) -> Any:
    """Return Python's original object for a name in one of its modules."""
    if is_patched():
        return sys.modules["gevent.monkey"].get_original(module, name)
    return getattr(import_module(module), name)


def start_thread(target: Callable[[], object], name: str, *, daemon: bool = True) -> None:
    """Start a real thread. One of gevent's would run only while the thread that started it waits in gevent."""
    if is_patched():
        native("_thread", "start_new_thread")(target, ())
    else:
        threading.Thread(target=target, name=name, daemon=daemon).start()
