"""Reaps the orphans that become children of process 1, as the first process of a container must."""

import asyncio
import os
import sys
from contextlib import suppress

_INTERVAL = 1.0
"""Seconds between searches for zombies."""
_SPARE_TIME = 0.1
"""Seconds that this program gets to collect the status of its own child. Further zombies wait behind that one."""


async def reap_orphans() -> None:
    """Reap zombies for ever, but never take an exit status that this program is about to collect."""
    spared = 0
    while True:
        await asyncio.sleep(_SPARE_TIME if spared else _INTERVAL)
        spared = _reap(spared)


def _reap(spared: int) -> int:
    """Reap zombies up to the first one that may be our own child, unless it was already spared; return that one."""
    if sys.platform == "linux":
        with suppress(ChildProcessError, ProcessLookupError):
            while zombie := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                pid = zombie.si_pid
                # Our own children lead a process group, or share ours.
                if pid != spared and os.getpgid(pid) in (pid, os.getpgrp()):
                    return pid
                os.waitpid(pid, os.WNOHANG)
    return 0
