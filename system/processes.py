"""Starts programs in a process group of their own, never through a shell, and terminates them with their children."""

import asyncio
import os
import signal
import subprocess
import sys
from asyncio.subprocess import DEVNULL, Process
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from covey.util import timers
from covey.util.internals import subprocess_transport
from covey.util.shielding import shielded

_KILL: signal.Signals = getattr(signal, "SIGKILL", signal.SIGTERM)  # On Windows, SIGTERM kills immediately.
_NEW_GROUP: int = getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)
DETACHED: dict[str, Any] = {"creationflags": _NEW_GROUP} if _NEW_GROUP else {"start_new_session": True}
"""Starts a child in its own process group, so that Ctrl-C does not reach it."""
_PIPE_TIMEOUT = 2.0
"""Seconds to wait for the pipes of a killed child: a daemon that left the group may keep them open."""
_EXIT_POLL_INTERVAL = 0.1
_POLLS_AFTER_EXIT = 5
"""How long output is still read after a program has exited, for helpers such as `tee`. It is counted in polls, so that
a stalled event loop cannot use up the time without reading."""
_READ_SIZE = 64 << 10
_discarding: set[asyncio.Task[None]] = set()


async def start_detached(program: Sequence[str], **options: Any) -> Process:
    """Start a program. On cancellation, kill its whole process group; asyncio would kill only the leader.

    Args:
        options: as for `asyncio.create_subprocess_exec`.
    """
    starting = asyncio.ensure_future(
        asyncio.create_subprocess_exec(program[0], *program[1:], **(options | DETACHED))
    )
    try:
        return await shielded(starting)
    except asyncio.CancelledError:
        with suppress(OSError):
            await kill_group(await starting)
        raise


@asynccontextmanager
async def running(program: Sequence[str], **options: Any) -> AsyncIterator[Process]:
    """Run a program during the block. Its process group is killed if the block fails or ends before the program.

    Args:
        options: as for `asyncio.create_subprocess_exec`.
    """
    process = await start_detached(program, **options)
    has_finished = False
    try:
        yield process
        has_finished = process.returncode is not None
    finally:
        if not has_finished:
            await kill_group(process)


async def read_output(process: Process, *, stderr: bool = False) -> AsyncGenerator[bytes]:
    """Yield the standard output of a child, or its standard error, until it has exited.

    The end of the pipe does not tell when that is, because a background process may keep the pipe open.
    """
    stream = process.stderr if stderr else process.stdout
    assert stream is not None
    while process.returncode is None:
        chunk = b""
        with suppress(TimeoutError):
            async with timers.timeout(_EXIT_POLL_INTERVAL):
                chunk = await stream.read(_READ_SIZE)
                if not chunk:
                    await process.wait()
        if chunk:
            yield chunk
    rest = bytearray()
    for _ in range(_POLLS_AFTER_EXIT):
        with suppress(TimeoutError):
            async with timers.timeout(_EXIT_POLL_INTERVAL):
                while chunk := await stream.read(_READ_SIZE):
                    rest += chunk
                break
    if rest:
        yield bytes(rest)


async def release_pipes(process: Process) -> None:
    """Close the pipes of a child that has exited, without harming the background processes that it has left."""
    assert process.stdout is not None
    _drop_input(process)
    if process.stdout.at_eof():
        return
    task = asyncio.create_task(_discard_output(process), name="output of a background process")
    _discarding.add(task)
    task.add_done_callback(_discarding.discard)
    await asyncio.sleep(0)  # A task that is cancelled before its first step would not close the pipes.


async def _discard_output(process: Process) -> None:
    """Read a pipe to its end. A full pipe would block its writer, and a closed one would kill it with SIGPIPE."""
    assert process.stdout is not None
    try:
        while await process.stdout.read(_READ_SIZE):
            pass
    finally:
        await close_pipes(process)


def _drop_input(process: Process) -> None:
    if process.stdin is not None and process.stdin.transport.get_write_buffer_size():
        process.stdin.transport.abort()  # Closing would wait until the input has been read.


def exit_text(status: int) -> str:
    """Return how a program ended, such as `exited with status 2`; a negative status is a signal."""
    if status >= 0:
        return f"exited with status {status}"
    names = {number.value: number.name for number in signal.Signals}
    return f"was ended by {names.get(-status, f'signal {-status}')}"


def why_not_started(program: str, error: OSError) -> str:
    """Return why a program could not be started. This reads the file, as the system blames it for its interpreter."""
    if isinstance(error, FileNotFoundError):
        with suppress(OSError), open(program, "rb") as file:
            line = file.readline(256).decode(errors="replace").removesuffix("\n")
            if not line.startswith("#!"):
                return f"{program}: the loader that it needs was not found"
            advice = "; save it with Unix line endings" if line.endswith("\r") else ""
            return f"{program}: its interpreter {line[2:].strip(' ')!r} was not found{advice}"
    return f"{program}: {error.strerror or error}"


async def kill(process: Process) -> None:
    """Kill the child if it is still running, close its pipes, and wait for it to exit."""
    await _kill_and_close(process)
    await process.wait()


async def terminate(process: Process, seconds: float) -> None:
    """Send SIGTERM, and kill the child if it has not exited after `seconds`. Its pipes are closed afterwards."""
    _signal(process, signal.SIGTERM)
    try:
        await _wait(process, seconds)
    finally:
        await kill(process)


async def kill_group(process: Process) -> None:
    """Kill a child that was started with `DETACHED` and its descendants, even if the child has already exited.

    Its pipes are closed afterwards.
    """
    if sys.platform == "win32":
        command = ("taskkill", "/F", "/T", "/PID", str(process.pid))
        with suppress(OSError):
            taskkill = await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=DEVNULL)
            await taskkill.wait()
    else:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, _KILL)
    await _kill_and_close(process)


async def _kill_and_close(process: Process) -> None:
    _signal(process, _KILL)
    _drop_input(process)
    try:
        # For a child that had already exited, this does not wait for the pipes.
        await _wait(process, _PIPE_TIMEOUT)
    finally:
        await close_pipes(process)


async def close_pipes(process: Process) -> None:
    """Close our ends of a child's pipes, which its descendants may still hold."""
    transport = subprocess_transport(process)
    # Closing the whole transport could reap the child before the loop's watcher does.
    for descriptor in range(3):
        if pipe := transport.get_pipe_transport(descriptor):
            pipe.close()
    await asyncio.sleep(0)  # The pipes close in the next iteration.


async def _wait(process: Process, seconds: float) -> None:
    with suppress(TimeoutError):
        async with timers.timeout(seconds):
            await process.wait()


def _signal(process: Process, number: signal.Signals) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError, PermissionError):
            # Windows raises PermissionError for a process that has just exited.
            # Not `send_signal`: that may reap the child before the loop's own watcher, which then logs a warning.
            os.kill(process.pid, number)
