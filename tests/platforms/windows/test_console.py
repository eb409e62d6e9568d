"""Commands on a Windows console, and the programs that they start."""

import asyncio
import fcntl
import os
import pty
import re
import struct
import subprocess
import termios
import tty
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

import covey
from tests.lan.host import environment
from tests.lan.program import Program

TIMEOUT = 60.0
OPEN = ("--interface", "lo", "--mesh", "lab")
AS_DOCUMENTED = str(Path(__file__).with_name("as_documented.py"))
END_AN_ENDED_CHILD = """
import asyncio, sys
import as_documented
from covey.tools import children

async def main():
    child = await asyncio.create_subprocess_exec(sys.executable, "-c", "pass")
    child._transport.get_extra_info("subprocess").wait()  # The event loop must not notice the exit.
    await children.kill(child)
    print("ended with", child.returncode)

asyncio.run(main())
"""


class Console:
    """`covey` on a console, which wine shows on a terminal."""

    def __init__(self, windows: Sequence[str], arguments: Sequence[str]) -> None:
        self._terminal, inside = pty.openpty()
        tty.setraw(inside)
        fcntl.ioctl(inside, termios.TIOCSWINSZ, struct.pack("4H", 30, 120, 0, 0))
        streams = {"stdin": inside, "stdout": inside, "stderr": inside}
        command = [*windows[-2:], "-m", "covey", *arguments]
        self._process = subprocess.Popen(command, env=environment(), start_new_session=True, **streams)
        os.close(inside)
        self._shown = ""

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    async def until(self, text: str) -> None:
        """Wait until it displays the text."""
        loop, changed = asyncio.get_running_loop(), asyncio.Event()

        def read() -> None:
            shown = os.read(self._terminal, 1 << 16).decode(errors="replace")
            spaced = re.sub(r"\x1b\[(\d+)C", lambda found: " " * int(found[1]), shown)
            self._shown += re.sub(r"\x1b\[[?\d;]*[A-Za-z]", "", spaced)
            changed.set()

        loop.add_reader(self._terminal, read)
        try:
            async with asyncio.timeout(TIMEOUT):
                while text not in self._shown:
                    changed.clear()
                    await changed.wait()
        except TimeoutError:
            raise AssertionError(f"the console did not show {text!r}: {self._shown[-1000:]!r}") from None
        finally:
            loop.remove_reader(self._terminal)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        os.close(self._terminal)


@pytest.fixture
def console(windows: Sequence[str]) -> Iterator[Callable[..., Console]]:
    """Start commands on consoles."""
    started: list[Console] = []

    def start(*arguments: str) -> Console:
        started.append(Console(windows, [*arguments, *OPEN]))
        return started[-1]

    yield start
    for process in started:
        process.close()


async def test_the_console_shows_every_character(console: Callable[..., Console]) -> None:
    async with covey.Node("lin", mesh="lab", interface="lo") as node:
        await node.publish("temp/küche", "21.5 °C, Zürich", keep=True)
        await console("sub", "temp/").until("temp/küche 21.5 °C, Zürich")


async def test_typed_characters_are_published_unchanged(console: Callable[..., Console]) -> None:
    async with covey.Node("lin", mesh="lab", interface="lo") as node, node.subscribe("typed") as messages:
        publishing = console("pub", "typed", "-")
        publishing.type("grün à la °C\r")
        assert (await anext(messages)).value == "grün à la °C"


async def test_the_letter_a_with_a_grave_filters_as_others_do(console: Callable[..., Console]) -> None:
    top = console("top")
    await top.until("type to filter")
    top.type("à\x1b[B")  # and an arrow key, whose code begins with the same letter there
    top.type("b")
    await top.until("filter: àb (Esc")


async def test_a_closed_console_gives_time_for_a_goodbye(windows: Sequence[str]) -> None:
    async with covey.Node("lin", mesh="lab", interface="lo") as node:
        events = node.events()
        agent = await Program.start([*windows, AS_DOCUMENTED], ["agent", *OPEN], environment())
        try:
            assert isinstance(await anext(events), covey.Entered)
            await agent.write("\n")
            # On a busy machine, the agent may be evasive for a while.
            exited = await anext(event async for event in events if isinstance(event, covey.Exited))
            assert exited.reason == "goodbye"
            assert await agent.wait(TIMEOUT) == 0
        finally:
            await agent.close()


async def test_a_batch_file_answers_calls(windows: Sequence[str], tmp_path: Path) -> None:
    (tmp_path / "greet.cmd").write_text("@echo hello\r\n")
    command = ["-m", "covey", "serve", "greet", *OPEN, "--", "greet"]
    serving = await Program.start(windows, command, environment({"WINEPATH": f"Z:{tmp_path}"}))
    try:
        async with covey.Node("lin", mesh="lab", interface="lo") as node:
            await node.wait_for_service("greet", timeout=TIMEOUT)
            assert await node.call("greet", timeout=TIMEOUT) == b"hello"
    finally:
        await serving.close()


async def test_a_child_that_has_just_exited_can_be_terminated(windows: Sequence[str]) -> None:
    code = f"import sys; sys.path.append({str(Path(__file__).parent)!r})\n{END_AN_ENDED_CHILD}"
    program = await Program.start([*windows, "-c"], [code], environment())
    try:
        assert (await program.readline(TIMEOUT)).strip() == "ended with 0"
    finally:
        await program.close()
