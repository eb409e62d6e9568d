"""Python's original threads, locks and blocking functions, even if gevent has replaced them.

gevent's versions let other greenlets run while one waits. An event loop that several threads share needs the originals.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

POLLIN: Final = 1
POLLPRI: Final = 2
POLLOUT: Final = 4
POLLERR: Final = 8
POLLHUP: Final = 16
"""Constants of `select` that are missing on Windows; they have the same values everywhere else."""

is_patched = "gevent.monkey" in sys.modules and sys.modules["gevent.monkey"].is_module_patched("threading")
"""Whether gevent has replaced Python's threads."""


def native(module: str, name: str) -> Any:
    """Return Python's original object for a name in one of its modules."""
    if is_patched:
        return sys.modules["gevent.monkey"].get_original(module, name)
    return getattr(import_module(module), name)


_start_thread = native("_thread", "start_new_thread")


def socket_pair() -> tuple[Any, Any]:
    """Return two connected sockets."""
    return native("_socket" if is_patched else "socket", "socketpair")()  # type: ignore[no-any-return]


def in_thread(
    loop: asyncio.AbstractEventLoop, function: Callable[..., Any], *arguments: Any
) -> asyncio.Future[Any]:
    """Call a function in a real thread, and return a future for its result."""
    future = loop.create_future()

    def finish(result: Any, error: Exception | None) -> None:
        if future.cancelled():
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    def work() -> None:
        result = failure = None
        try:
            result = function(*arguments)
        except Exception as error:
            failure = error
        with suppress(RuntimeError):  # The loop may have closed in the meantime.
            loop.call_soon_threadsafe(finish, result, failure)

    _start_thread(work, ())
    return future
