"""Avoids reference cycles in what a program repeats.

A garbage collection is due after a number of objects, however large they are. A cycle that holds a message or a list of
files can thus keep hundreds of megabytes.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakMethod


def weakly[**P](method: Callable[P, object]) -> Callable[P, None]:
    """Return a callback that does not keep the method's object alive, and does nothing once that is gone."""
    reference = WeakMethod(method)

    def call(*arguments: P.args, **options: P.kwargs) -> None:
        if (alive := reference()) is not None:
            alive(*arguments, **options)

    return call


def cancel_and_release(task: asyncio.Task[Any]) -> None:
    """Cancel a task, and then take its `CancelledError`, whose traceback would keep the task and all its locals."""
    task.cancel()
    task.add_done_callback(_take_cancellation)


def _take_cancellation(task: asyncio.Task[Any]) -> None:
    if task.cancelled():
        with suppress(asyncio.CancelledError):
            task.result()
