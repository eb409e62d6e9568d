"""Runs `covey` in a subprocess, as a user would."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.lan.host import environment
from tests.lan.program import Completed, Program

__all__ = ["covey_command", "covey_environment", "run_covey"]

TIMEOUT = 60
"""Seconds after which a command counts as hung."""


def covey_command(*arguments: str) -> list[str]:
    """Return the command line of `covey ARGUMENTS`."""
    return [sys.executable, "-P", "-m", "covey", *arguments]


def covey_environment() -> dict[str, str]:
    """Return an environment in which that command runs the covey under test."""
    return environment()


def run_covey(*arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command to completion, with `text` as its input, and without the terminal in which the tests run."""

    async def run() -> Completed:
        program = await Program.start_python(command, covey_environment())
        try:
            return await program.finish(TIMEOUT, text)
        finally:
            await program.close()

    command = covey_command(*arguments)
    with ThreadPoolExecutor(1) as thread:  # The caller may be a coroutine.
        done = thread.submit(asyncio.run, run()).result()
    return subprocess.CompletedProcess(command, done.status, done.output, done.errors)
