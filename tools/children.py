"""Runs modules of this package as child processes, and exchanges JSON lines with them."""

import asyncio
import json
import os
import sys
from asyncio.subprocess import PIPE, Process
from pathlib import Path
from typing import Any

import covey
from covey.errors import CoveyError
from covey.system.processes import DETACHED
from covey.system.processes import kill as kill
from covey.system.processes import terminate as terminate

IS_FROZEN: bool = getattr(sys, "frozen", False)
"""Whether this is a PyInstaller bundle. It has no separate interpreter, so the `covey` command runs modules."""
LINE_LIMIT = 1 << 20
"""Longest line that a child may print, in bytes."""


async def start(module: str) -> Process:
    """Start `python -m module` with pipes, using the same copy of covey as this process."""
    options = ["-m", module] if IS_FROZEN else ["-P", "-m", module]
    return await asyncio.create_subprocess_exec(
        sys.executable,
        *options,
        stdin=PIPE,
        stdout=PIPE,
        stderr=PIPE,
        env=_environment(),
        limit=LINE_LIMIT,
        **DETACHED,
    )


class ChildFailed(CoveyError):
    """A child exited early, or printed something unexpected."""


def send_line(process: Process, line: str) -> None:
    """Write a line to the standard input of a process."""
    assert process.stdin is not None
    process.stdin.write(line.encode() + b"\n")


async def read_json(process: Process, key: str) -> dict[str, Any]:
    """Return the next object that a process prints; it must have this key.

    Raises:
        ChildFailed: the process ended, or the key is missing.
    """
    assert process.stdout is not None
    line = await process.stdout.readline()
    if not line:
        raise ChildFailed(await failure_message(process))
    fields: dict[str, Any] = json.loads(line)
    if key not in fields:
        raise ChildFailed(f"it printed {fields} instead of {key!r}")
    return fields


def _environment() -> dict[str, str]:
    """Return an environment in which the child finds this package, installed or not."""
    package_root = str(Path(covey.__file__).parent.parent)
    rest = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": f"{package_root}{os.pathsep}{rest}" if rest else package_root}


async def failure_message(process: Process) -> str:
    """Return the last error line of a failed child, and wait for it to exit."""
    message = await last_error_line(process)
    status = await process.wait()
    return message or f"ended with status {status} without a message"


async def last_error_line(process: Process) -> str:
    """Return the last line of a child's standard error after it is closed; empty if there is none."""
    assert process.stderr is not None
    return (await process.stderr.read()).decode(errors="replace").strip().rpartition("\n")[2]
