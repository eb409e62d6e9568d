"""Follows docs/tutorial.md on two hosts, running the programs exactly as the page prints them."""

import re
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.lan, pytest.mark.newest_python]

TUTORIAL = (Path(__file__).parents[3] / "docs" / "tutorial.md").read_text(encoding="utf-8")
PROGRAMS = dict(re.findall(r"^```python\n# (\S+)\n(.*?)^```$", TUTORIAL, re.M | re.S))
COMMANDS = re.findall(r"^(\w+)\$ (.+)$", TUTORIAL, re.M)


async def test_the_tutorial_works_as_written(lan, tmp_path):
    hosts = {host.name: host for host in lan(["office", "greenhouse"]).hosts}
    for name, source in PROGRAMS.items():
        (tmp_path / name).write_text(source)
    remaining = list(COMMANDS)

    async def start(expected, code=None, options=()):
        """Start the page's next command on its host, checking that it is the one that this test expects."""
        host, command = remaining.pop(0)
        assert command.startswith(expected)
        program, *arguments = command.split()
        if code is not None:
            arguments[-1] = code
        arguments += options
        # Every command gets a new interpreter. A forked `covey get` could ask before the greenhouse has published.
        module = ["-m", "covey"] if program == "covey" else []
        home = ["env", "-u", "XDG_CONFIG_HOME", f"HOME={tmp_path / host}"]
        (tmp_path / host).mkdir(exist_ok=True)
        return await hosts[host].start([*home, sys.executable, "-u", *module, *arguments], cwd=tmp_path)

    invite = await start("covey invite")
    code = (await invite.read_until("covey join ")).split()[-1]
    assert await (await start("covey join", code)).wait() == 0
    assert await invite.wait() == 0

    hello = await start("python hello.py")
    assert await hello.readline() == "waiting for peers"
    sensor = await start("python sensor.py")
    await hello.read_until("sensor entered")
    sub = await start("covey sub")
    assert re.fullmatch(r"greenhouse/temperature \d+\.0", await sub.readline())
    sub.terminate()
    sensor.terminate()
    await hello.read_until("sensor exited")

    restart = remaining[0]
    greenhouse = await start("python greenhouse.py")
    await hello.read_until("greenhouse entered")
    # The default of two seconds is too short for a starved machine.
    get = await start("covey get", options=["--wait", "60"])
    assert await get.readline() == "greenhouse/status online"
    call = await start("covey call", options=["--wait", "60"])
    assert await call.readline() == '{"open":false}'
    remaining.insert(0, ("office", "covey call window ajar"))
    invalid = await (await start("covey call", options=["--wait", "60"])).finish()
    assert invalid.status != 0
    assert "expected 'open' or 'close'" in invalid.errors
    thermostat = await start("python thermostat.py")
    for line in ("the greenhouse is online", "the window is open", "the window is closed"):
        await thermostat.read_until(line)
    assert remaining == []

    greenhouse.kill()
    await thermostat.read_until("the greenhouse is offline")
    remaining.append(restart)
    await start("python greenhouse.py")
    await thermostat.read_until("the greenhouse is online")
    assert "covey invite" not in hello.errors() + thermostat.errors()
