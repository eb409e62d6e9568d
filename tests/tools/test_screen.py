"""Live views in a shell that moves them to the background and back."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable

import pytest

import covey
from covey.tools.output import on_terminal
from tests.lan.host import environment
from tests.waiting import event_of

TAKES_THE_SCREEN, GIVES_IT_BACK = b"\x1b[?1049h", b"\x1b[?1049l"


async def read_until(terminal: int, text: bytes) -> bytes:
    """Return the terminal's output up to the given text."""
    loop, shown, found = asyncio.get_running_loop(), bytearray(), asyncio.Event()

    def read() -> None:
        shown.extend(os.read(terminal, 1 << 16))
        if text in shown:
            found.set()

    loop.add_reader(terminal, read)
    try:
        async with asyncio.timeout(60):
            await found.wait()
    finally:
        loop.remove_reader(terminal)
    return bytes(shown)


@pytest.mark.integration
@pytest.mark.parametrize("command", ["agent", "top"])
async def test_a_view_takes_the_screen_only_in_the_foreground(command: str, loopback: str) -> None:
    import pty

    terminal, inside = pty.openpty()
    shell = await asyncio.create_subprocess_exec(
        *("bash", "--norc", "--noprofile", "-i"),
        stdin=inside, stdout=inside, stderr=inside, env=environment({"TERM": "xterm"}),
        preexec_fn=lambda: os.login_tty(inside),
    )  # fmt: skip
    os.close(inside)

    async def type_until(typed: str, text: bytes) -> bytes:
        os.write(terminal, typed.encode())
        return await read_until(terminal, text)

    async with covey.Node("watching", mesh="lab", interface=loopback) as node:
        events = node.events()
        job = f"{sys.executable} -m covey {command} --name job --mesh lab --interface {loopback} &\n"
        os.write(terminal, job.encode())
        assert isinstance(await anext(events), covey.Entered)
        shown = await type_until("echo in the $((1 + 1))nd place\n", b"in the 2nd place")
        assert TAKES_THE_SCREEN not in shown
        await type_until("fg\n", TAKES_THE_SCREEN)
        await type_until("\x1a", GIVES_IT_BACK)
        shown = await type_until("bg; echo in the $((1 + 2))rd place\n", b"in the 3rd place")
        assert TAKES_THE_SCREEN not in shown
        await type_until("fg\n", TAKES_THE_SCREEN)
        await type_until("\x03", GIVES_IT_BACK)
        exited = await event_of(events, covey.Exited)  # A stopped job may be evasive first.
        assert exited.reason == "goodbye"
    shell.kill()
    await shell.wait()
    os.close(terminal)


def test_a_program_that_ctrl_c_cannot_end_gets_no_view(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert on_terminal()
    ignoring: Callable[[int], object] = lambda _: signal.SIG_IGN  # noqa: E731
    monkeypatch.setattr(signal, "getsignal", ignoring)
    assert not on_terminal()
