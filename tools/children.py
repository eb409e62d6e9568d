"""Starts modules of this package as processes, and exchanges lines of JSON with them."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from contextlib import suppress
from pathlib import Path
from typing import Any

import covey
from covey.errors import CoveyError

_KILL: signal.Signals = getattr(signal, "SIGKILL", signal.SIGTERM)  # SIGTERM kills at once on Windows
_NEW_GROUP: int = getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)
APART: dict[str, Any] = {"creationflags": _NEW_GROUP} if _NEW_GROUP else {"start_new_session": True}
"""Keeps Ctrl-C on the terminal from ending the child; this process ends it."""
IS_FROZEN: bool = getattr(sys, "frozen", False)
"""Whether this program has no Python beside it, as PyInstaller makes them. The `covey` command then runs modules."""
_PIPES_CLOSED = 2.0
"""Seconds to wait for the pipes of a killed child: a daemon that left the group may keep them open."""
LINE_LIMIT = 1 << 20
"""Longest line that a child may print, in bytes."""


async def start(module: str) -> Process:
    """Start `python -m module` with pipes, and with the same covey that runs here."""
    safely = () if IS_FROZEN else ("-P",)
    return await asyncio.create_subprocess_exec(
        sys.executable,
        *safely,
        "-m",
        module,
        stdin=PIPE,
        stdout=PIPE,
        stderr=PIPE,
        env=_environment(),
        limit=LINE_LIMIT,
        **APART,
    )


class ChildFailed(CoveyError):
    """A process ended too early, or said something unexpected."""


def tell(process: Process, line: str) -> None:
    """Write a line to the standard input of a process."""
    assert process.stdin is not None
    process.stdin.write(line.encode() + b"\n")


async def hear(process: Process, key: str) -> dict[str, Any]:
    """Return the next object that a process prints; it must have this key.

    Raises:
        ChildFailed: the process ended, or the key is missing.
    """
    assert process.stdout is not None
    line = await process.stdout.readline()
    if not line:
        raise ChildFailed(await last_words(process))
    words: dict[str, Any] = json.loads(line)
    if key not in words:
        raise ChildFailed(f"it printed {words} instead of {key!r}")
    return words


async def end(process: Process) -> None:
    """Kill the child if it still runs, and wait for its end."""
    _signal(process, _KILL)
    await process.wait()


async def kill_group(process: Process) -> None:
    """Kill a child that was started with `APART` and all processes that it started, even if it has exited itself."""
    if sys.platform == "win32":
        command = ("taskkill", "/F", "/T", "/PID", str(process.pid))
        with suppress(OSError):
            await (await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=DEVNULL)).wait()
    else:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, _KILL)
    with suppress(TimeoutError):
        async with asyncio.timeout(_PIPES_CLOSED):
            await end(process)


async def end_gently(process: Process, seconds: float) -> None:
    """Ask the child to end, and kill it if it does not in that time."""
    _signal(process, signal.SIGTERM)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await process.wait()
    finally:
        await end(process)


def _signal(process: Process, number: signal.Signals) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError, PermissionError):
            # Windows gives the second error if it has just ended.
            # Not `send_signal`: that may reap the child before the loop's own watcher, which then logs a warning.
            os.kill(process.pid, number)


def _environment() -> dict[str, str]:
    """Return an environment in which the child finds this package, installed or not."""
    here = str(Path(covey.__file__).parent.parent)
    rest = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": f"{here}{os.pathsep}{rest}" if rest else here}


async def last_words(process: Process) -> str:
    """Return the last error line of a failed child, and wait for its end."""
    said = await complaint(process)
    status = await process.wait()
    return said or f"ended with status {status} without a message"


async def complaint(process: Process) -> str:
    """Return the last line of a child's standard error after it is closed; empty if there is none."""
    assert process.stderr is not None
    return (await process.stderr.read()).decode(errors="replace").strip().rpartition("\n")[2]
