"""Runs `covey` in a subprocess, as a user would."""

from __future__ import annotations

import subprocess
import sys

from tests.lan.host import environment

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
    """Run a command to completion, with `text` as its input."""
    return subprocess.run(
        covey_command(*arguments),
        env=covey_environment(),
        input=text,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
        start_new_session=True,  # without the terminal in which the tests run
    )
