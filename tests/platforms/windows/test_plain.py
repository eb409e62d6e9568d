"""Programs without asyncio on Windows, where threads cannot wait for an event loop's descriptor."""

from collections.abc import Sequence
from pathlib import Path

import covey
from tests.lan.host import environment
from tests.lan.program import Program


async def test_blocking_calls_work_on_windows(windows: Sequence[str]) -> None:
    program = await Program.start([*windows, str(Path(__file__).with_name("plain.py"))], [], environment())
    try:
        port = (await program.readline(60.0)).strip()
        async with covey.Req() as req:
            await req.connect(f"tcp://127.0.0.1:{port}")
            for message in (b"short", b"x" * 300_000):
                await req.send(message)
                assert await req.recv() == message
        done = await program.finish(60.0)
    finally:
        await program.close()
    assert done.output.splitlines() == ["1999000", "nothing more"]


async def test_blocking_nodes_work_on_windows_and_keep_a_signal_handler_in_c(windows: Sequence[str]) -> None:
    script = Path(__file__).with_name("plain_nodes.py")
    program = await Program.start([*windows, str(script)], [], environment())
    try:
        done = await program.finish(120.0)
    finally:
        await program.close()
    assert done.output.splitlines() == ["alone", "1999000", "[0, 2, 4]", "True"], done.errors
