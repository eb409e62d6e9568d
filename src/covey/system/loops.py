"""Decisions that depend on which event loop a thread is running."""

from __future__ import annotations

import asyncio
import warnings
from functools import partial
from typing import Any

from covey.errors import StateError


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return this thread's running event loop, if it has one."""
    return asyncio._get_running_loop()


def check_loop(owner: asyncio.AbstractEventLoop | None) -> None:
    """Raise StateError if this thread runs another loop than `owner`. An object without an owner passes.

    The call would wait forever, because nothing wakes a loop when another thread completes its future.
    """
    running = asyncio._get_running_loop()
    if running is owner or running is None or owner is None:
        return
    raise StateError(
        "the node belongs to another event loop; from a thread, use "
        "`asyncio.run_coroutine_threadsafe(coroutine, loop)` with the node's loop, or use covey.blocking"
    )


def warn_from_finalizer(text: str, category: type[Warning], source: Any = None) -> None:
    """Issue a warning. `showwarning` belongs to the application, so it runs outside the lock of `covey.blocking`."""
    call_unlocked = getattr(asyncio._get_running_loop(), "call_unlocked", None)
    if call_unlocked is None:
        warnings.warn(text, category, stacklevel=3, source=source)
    else:
        call_unlocked(partial(warnings.warn, text, category, source=source))
