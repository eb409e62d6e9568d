"""Starts programs in a process group of their own, never through a shell, and terminates them with their children."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from asyncio.subprocess import DEVNULL, Process
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

_KILL: signal.Signals = getattr(signal, "SIGKILL", signal.SIGTERM)  # On Windows, SIGTERM kills immediately.
_NEW_GROUP: int = getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)
DETACHED: dict[str, Any] = {"creationflags": _NEW_GROUP} if _NEW_GROUP else {"start_new_session": True}
"""Starts a child in its own process group, so that Ctrl-C does not reach it."""
_PIPE_TIMEOUT = 2.0
"""Seconds to wait for the pipes of a killed child: a daemon that left the group may keep them open."""
_GROUP_POLL = 0.05
_PR_SET_PDEATHSIG = 1


async def start_detached(program: Sequence[str], **options: Any) -> Process:
    """Start a program. On cancellation, kill its whole process group; asyncio would kill only the leader.

    Args:
        options: as for `asyncio.create_subprocess_exec`.
    """
    starting = asyncio.ensure_future(
        asyncio.create_subprocess_exec(program[0], *program[1:], **(options | DETACHED))
    )
    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        with suppress(OSError):
            await kill_group(await starting)
        raise


@asynccontextmanager
async def running(program: Sequence[str], *, grace: float = 0.0, **options: Any) -> AsyncIterator[Process]:
    """Run a program during the block. Its process group is killed if the block fails or ends before the program.

    Args:
        grace: seconds between SIGTERM and SIGKILL.
        options: as for `asyncio.create_subprocess_exec`.
    """
    process, has_finished = await start_detached(program, **options), False
    try:
        yield process
        has_finished = process.returncode is not None
    finally:
        try:
            if grace and process.returncode is None:
                await _terminate_group(process, grace)
        finally:
            if not has_finished:
                await kill_group(process)


def parent_death_options() -> dict[str, Any]:
    """Return subprocess options that send the child SIGTERM when this process dies (Linux only)."""
    if sys.platform != "linux":
        return {}
    import ctypes

    prctl = ctypes.CDLL(None).prctl
    return {"preexec_fn": lambda: prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM))}


async def kill(process: Process) -> None:
    """Kill the child if it is still running, and wait for it to exit."""
    _signal(process, _KILL)
    await process.wait()


async def terminate(process: Process, seconds: float) -> None:
    """Send SIGTERM, and kill the child if it has not exited after `seconds`."""
    _signal(process, signal.SIGTERM)
    try:
        await _wait(process, seconds)
    finally:
        await kill(process)


async def kill_group(process: Process) -> None:
    """Kill a child that was started with `DETACHED` and its descendants, even if the child has already exited."""
    if sys.platform == "win32":
        command = ("taskkill", "/F", "/T", "/PID", str(process.pid))
        with suppress(OSError):
            await (await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=DEVNULL)).wait()
    else:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, _KILL)
    _signal(process, _KILL)
    await _wait(process, _PIPE_TIMEOUT)


async def _wait(process: Process, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await process.wait()


async def _terminate_group(process: Process, seconds: float) -> None:
    """Send SIGTERM to a group, and wait for all its members: a shell ends before the server that it started."""
    if sys.platform != "win32":
        with suppress(ProcessLookupError, PermissionError, TimeoutError):
            os.killpg(process.pid, signal.SIGTERM)
            async with asyncio.timeout(seconds):
                await process.wait()
                while True:
                    os.killpg(process.pid, 0)
                    await asyncio.sleep(_GROUP_POLL)


def _signal(process: Process, number: signal.Signals) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError, PermissionError):
            # Windows raises PermissionError for a process that has just exited.
            # Not `send_signal`: that may reap the child before the loop's own watcher, which then logs a warning.
            os.kill(process.pid, number)
