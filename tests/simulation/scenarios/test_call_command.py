"""`covey call - --peer` follows a provider through a restart."""

import asyncio

import pytest

from covey.tools.commands import call
from tests.simulation import simulated
from tests.simulation.commands import run_command

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("ending", ["exit", "kill"])
@pytest.mark.parametrize("calls_meanwhile", [False, True])
@simulated
async def test_calls_reach_the_next_run_of_the_named_peer(
    world, monkeypatch, capsys, ending, calls_meanwhile
):
    lan = world.link()
    cellar, lines = world.host("cellar", lan), asyncio.Queue()

    async def start(run):
        async def answer(_call):
            return run

        process = await cellar.start_node("cellar")
        await process.enter(process.call(process.node.serve, "run", answer))
        return process

    async def read(*_):
        while line := await lines.get():
            yield line

    async def type_line():
        lines.put_nowait(b"x")
        await asyncio.sleep(10)

    monkeypatch.setattr(call, "messages_from", read)
    first = await start("first")
    arguments = "run", "-", "--peer", "cellar"
    command = asyncio.ensure_future(
        run_command(world.host("shell", lan), call, *arguments, discover="beacon")
    )
    await type_line()
    await first.exit() if ending == "exit" else first.kill()
    await asyncio.sleep(2)
    if calls_meanwhile:
        await type_line()
    await start("second")
    await type_line()
    lines.put_nowait(b"")
    assert await command == calls_meanwhile
    printed = capsys.readouterr()
    assert printed.out.split() == ["first", "second"]
    assert "UUID" not in printed.err
