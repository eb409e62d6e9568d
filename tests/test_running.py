"""`covey.run`, in subprocesses."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys

import pytest

import covey
from tests.lan.host import environment


def run_program(code: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-W", "error", "-c", code]
    return subprocess.run(command, env=environment(), capture_output=True, text=True, check=False)


def test_it_behaves_like_asyncio_run() -> None:
    assert covey.run(asyncio.sleep(0, "result")) == "result"

    async def fail() -> None:
        assert asyncio.get_running_loop().get_debug()
        raise ValueError("mine")

    with pytest.raises(ValueError, match="mine"):
        covey.run(fail(), debug=True)


@pytest.mark.integration
def test_ctrl_c_closes_what_is_open_and_exits_without_a_traceback() -> None:
    code = """
import covey

async def main():
    async with covey.Pull() as pull:
        await pull.bind("tcp://127.0.0.1:*")
        print("waiting", flush=True)
        try:
            await pull.recv()
        finally:
            print("closing", flush=True)

covey.run(main())
"""
    pipe = subprocess.PIPE
    command = [sys.executable, "-W", "error", "-c", code]
    with subprocess.Popen(command, env=environment(), stdout=pipe, stderr=pipe, text=True) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "waiting\n"
        program.send_signal(signal.SIGINT)
        assert program.communicate(timeout=30) == ("closing\n", "")
    assert program.returncode == 128 + signal.SIGINT


@pytest.mark.integration
def test_an_interrupt_can_be_caught_and_other_errors_propagate() -> None:
    code = """
import covey, signal

async def main():
    async with covey.Pull() as pull:
        signal.raise_signal(signal.SIGINT)
        await pull.recv()

try:
    covey.run(main())
except KeyboardInterrupt:
    raise ValueError("mine") from None
"""
    done = run_program(code)
    assert done.stderr.endswith("ValueError: mine\n")
