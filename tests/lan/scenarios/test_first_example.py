"""The first example that users see, run unchanged."""

import asyncio
import sys
from pathlib import Path

import pytest

from covey.security.secret import Secret
from tests.conftest import LanFactory

pytestmark = [pytest.mark.lan, pytest.mark.newest_python]

EXAMPLE = """
import asyncio, covey

async def main():
    async with covey.Node("thermo-1", mesh="lab", secret=covey.Secret.load("lab.secret")) as node:
        await node.join("sensors")
        async with node.subscribe("temp/") as temperatures:
            await node.publish("temp/kitchen", b"21.5")
            async for message in temperatures:          # .topic, .data, .sender
                print(message.topic, message.data, message.sender.name)

asyncio.run(main())
"""


async def test_two_hosts_that_run_the_example_discover_each_other(lan: LanFactory, tmp_path: Path) -> None:
    Secret.generate().save(tmp_path / "lab.secret")
    names = ("thermo-1", "thermo-2")
    programs = []
    for name, host in zip(names, lan(hosts=2).hosts, strict=True):
        (tmp_path / f"{name}.py").write_text(EXAMPLE.replace("thermo-1", name))
        programs.append(await host.start([sys.executable, "-u", f"{name}.py"], cwd=tmp_path))
    # The one that subscribes first hears the other. Which one that is depends on how fast they start.
    lines = [asyncio.create_task(program.readline(timeout=30)) for program in programs]
    done, waiting = await asyncio.wait(lines, return_when=asyncio.FIRST_COMPLETED)
    for line in waiting:
        line.cancel()
    await asyncio.wait(lines)
    for line in done:
        assert line.result() == f"temp/kitchen b'21.5' {names[1 - lines.index(line)]}"
