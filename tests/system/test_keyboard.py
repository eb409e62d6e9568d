"""Keys and the terminal, while a shell moves a program to the background and back."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lan.host import environment
from tests.waiting import blocking_until

PROGRAM = """
import asyncio, os, signal, sys
from covey.system.keyboard import read_keys

def tell(*words):
    print(*words, file=told, flush=True)

async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, tell, "alive")
    with read_keys(lambda keys: tell("typed", keys), lambda is_ours: tell("ours" if is_ours else "theirs")):
        tell("runs as", os.getpid())
        await asyncio.sleep(60)

with open(sys.argv[1], "w") as told:
    asyncio.run(main())
"""


class Shell:
    """An interactive shell on a terminal of its own, and the output of the program in it."""

    def __init__(self, folder: Path) -> None:
        os.mkfifo(folder / "told")
        (folder / "program.py").write_text(PROGRAM)
        self.command = f"{sys.executable} {folder / 'program.py'} {folder / 'told'}"
        self.terminal, inside = pty.openpty()
        self.process = subprocess.Popen(
            ["bash", "--norc", "--noprofile", "-i"],
            stdin=inside, stdout=inside, stderr=inside, env=environment(),
            preexec_fn=lambda: os.login_tty(inside),
        )  # fmt: skip
        os.close(inside)
        self._told = os.fdopen(os.open(folder / "told", os.O_RDWR), buffering=1)

    def type(self, text: str) -> None:
        os.write(self.terminal, text.encode())

    def told(self) -> str:
        return self._told.readline().strip()

    def close(self) -> None:
        self._told.close()
        os.close(self.terminal)

    def wait_for(self, state: str) -> None:
        """Wait until the program is stopped (T) or waits for something (S)."""
        stat = Path(f"/proc/{self.program}/stat")
        blocking_until(lambda: stat.read_text().rpartition(")")[2].split()[0] == state)

    def is_alive(self) -> bool:
        """Whether the program runs, and has printed nothing else since."""
        self.wait_for("S")
        os.kill(self.program, signal.SIGUSR1)
        return self.told() == "alive"


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    running = Shell(tmp_path)
    yield running
    os.kill(running.program, signal.SIGKILL)
    running.process.kill()
    running.process.wait()
    running.close()


def start(shell: Shell, more: str = "") -> None:
    shell.type(f"{shell.command}{more}\n")
    told = shell.told()
    if not more:
        assert told == "ours"
        told = shell.told()
    shell.program = int(told.removeprefix("runs as "))


@pytest.mark.integration
def test_a_job_in_the_background_leaves_the_terminal_to_the_shell(shell: Shell) -> None:
    start(shell, " &")
    assert shell.is_alive()
    shell.type("fg\n")
    assert shell.told() == "ours"
    shell.type("x")
    assert shell.told() == "typed x"


@pytest.mark.integration
@pytest.mark.parametrize("stop", ["typed", signal.SIGTSTP, signal.SIGSTOP])
def test_a_job_that_was_stopped_takes_the_terminal_again_only_in_the_foreground(
    shell: Shell, stop: str | signal.Signals
) -> None:
    start(shell)
    for way_back in ("fg\n", "bg\n"):
        if isinstance(stop, str):
            shell.type("\x1a")
        else:
            os.kill(shell.program, stop)
        if stop != signal.SIGSTOP:
            assert shell.told() == "theirs"
        shell.wait_for("T")
        shell.type(way_back)
        if stop == signal.SIGSTOP:
            assert shell.told() == "theirs"
        if way_back == "fg\n":
            assert shell.told() == "ours"
    assert shell.is_alive()
    shell.type("fg\n")
    assert shell.told() == "ours"
    shell.type("x")
    assert shell.told() == "typed x"
