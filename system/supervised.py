"""Runs a server with all the processes that it starts, so that none of them outlives this process."""

import asyncio
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from .processes import kill, kill_group, running, start_detached
from .threads import to_thread

_POLL_INTERVAL = 0.1
_ORPHAN_TIMEOUT = 90
"""Seconds between SIGTERM and SIGKILL once this process has died, as with systemd."""
_GUARD = f"""
trap '' HUP INT TERM PIPE
read -r group || exit
read -r _
kill -s TERM -- "-$group" 2>/dev/null || exit
echo "covey has died; stopping its program" >&2
left={_ORPHAN_TIMEOUT}
while sleep 1 2>/dev/null && kill -s 0 -- "-$group" 2>/dev/null; do
    if [ $((left -= 1)) -eq 0 ]; then
        echo "killing the program of covey, which has not ended in {_ORPHAN_TIMEOUT} s" >&2
        kill -s KILL -- "-$group"
        exit
    fi
done
"""
"""A script that reads the number of a process group, and ends that group when its input closes."""
_PR_SET_PDEATHSIG = 1


class Supervised:
    """A running program, and the other processes of its group."""

    def __init__(self, process: Process) -> None:
        self.process = process

    def hang_up(self) -> None:
        """Send SIGHUP to the program alone, which decides what its workers should do."""
        if sys.platform != "win32" and self.process.returncode is None:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(self.process.pid, signal.SIGHUP)

    async def is_running(self) -> bool:
        """Whether any process of the group is left; a shell script ends before the server that it started."""
        return self.process.returncode is None or await to_thread(_has_members, self.process.pid)

    async def stop(self) -> int:
        """Send SIGTERM to the group, wait for all its members without a limit, and return the program's status."""
        if sys.platform == "win32":
            await kill_group(self.process)
            return 0
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGTERM)
            os.killpg(self.process.pid, signal.SIGCONT)  # A stopped process would never see the first signal.
        status = await self.process.wait()
        while await self.is_running():  # noqa: ASYNC110 - only children can be awaited
            await asyncio.sleep(_POLL_INTERVAL)
        return status


@asynccontextmanager
async def supervised(program: Sequence[str]) -> AsyncIterator[Supervised]:
    """Run a program during the block. If this process is killed meanwhile, a shell that waits for that stops it."""
    guard = None
    if sys.platform != "win32":
        with suppress(OSError):  # A minimal container has no shell.
            guard = await start_detached(("/bin/sh", "-c", _GUARD), stdin=PIPE, stdout=DEVNULL)
    try:
        async with running(program, preexec_fn=_orphan_protection(guard)) as process:
            yield Supervised(process)
    finally:
        if guard is not None:
            await kill(guard)


def _orphan_protection(guard: Process | None) -> Callable[[], object] | None:
    """Return what the child runs before the program, because this process may die before it learns the child's pid.

    The child names its group to the guard. Without one, Linux can send SIGTERM to the child alone.
    """
    if guard is not None and guard.stdin is not None:
        pipe = guard.stdin.get_extra_info("pipe").fileno()
        return lambda: os.write(pipe, b"%d\n" % os.getpid())
    if sys.platform != "linux":
        return None
    import ctypes

    prctl = ctypes.CDLL(None).prctl
    return lambda: prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM))


def _has_members(group: int) -> bool:
    """Whether a process group has a member. On Linux, zombies do not count: process 1 may never reap them."""
    if sys.platform == "win32":
        return False
    try:
        os.killpg(group, 0)
    except ProcessLookupError, PermissionError:
        return False
    if sys.platform != "linux":
        return True
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError, ValueError):
            _, _, after_name = Path("/proc", name, "stat").read_bytes().rpartition(b")")
            state, _parent, process_group = after_name.split()[:3]
            if int(process_group) == group and state != b"Z":
                return True
    return False
