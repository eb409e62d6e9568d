"""Runs pyzmq programs on covey and on libzmq, in subprocesses because a process can have only one backend."""

import os
import subprocess
import sys
import textwrap
from dataclasses import dataclass

import pytest

_IMPORTS = "import errno, os, sys, threading, time, zmq\n"


@dataclass(frozen=True)
class Backend:
    """One of pyzmq's backends, by its value of `PYZMQ_BACKEND`."""

    module: str

    def run(self, *parts: str) -> str:
        """Run the program that consists of `parts`, and return its output. It must succeed without a warning.

        Each part may be indented. `errno`, `os`, `sys`, `threading`, `time` and `zmq` are imported.
        """
        program = _IMPORTS + "\n".join(map(textwrap.dedent, parts))
        done = subprocess.run(
            [sys.executable, "-W", "error", "-c", program],
            env=os.environ | {"PYZMQ_BACKEND": self.module},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()


@pytest.fixture
def on_covey() -> Backend:
    """covey's backend, for what covey deliberately does better than libzmq."""
    return Backend("covey.pyzmq")


@pytest.fixture
def on_libzmq() -> Backend:
    """pyzmq's own backend, for a test that takes its output as the expected one."""
    return Backend("zmq.backend.cython")


@pytest.fixture(params=["covey", "libzmq"])
def backend(request: pytest.FixtureRequest) -> Backend:
    """Each of the two backends, so that libzmq confirms what the test expects."""
    return request.getfixturevalue(f"on_{request.param}")
