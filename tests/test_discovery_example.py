"""The controller of the examples follows instruments on other hosts."""

import asyncio
import re
import sys
from pathlib import Path

import pytest

import covey

pytestmark = pytest.mark.lan

EXAMPLES = Path(__file__).parents[1] / "examples"


async def test_the_controller_sees_instruments_arrive_change_and_leave(lan, tmp_path):
    desk, bench, rack = lan(3).hosts
    covey.Secret.generate().save(tmp_path / "secret")

    async def start(host, name, *arguments):
        command = [sys.executable, str(EXAMPLES / name), *arguments]
        return await host.start(command, env={"COVEY_SECRET_FILE": str(tmp_path / "secret")})

    scope = await start(bench, "instrument.py", "scope-1", "DS1054")
    controller = await start(desk, "controller.py")
    arrival = await controller.readline()
    port = int(re.search(r":(\d+):", arrival)[1])
    label = f"scope-1 (DS1054) at {bench.address}:{port}"
    assert arrival == f"arrived: {label}: idle"

    with desk.inside():
        reader, writer = await asyncio.open_connection(bench.address, port)
    writer.write(b"*IDN?\n")
    assert await reader.readline() == b"DS1054,scope-1\n"
    await controller.read_until(f"changed: {label}: busy")
    writer.close()
    await controller.read_until(f"changed: {label}: idle")

    supply = await start(rack, "instrument.py", "supply-1", "DP832")
    await controller.read_until(f"arrived: supply-1 (DP832) at {rack.address}:")
    scope.terminate()
    await controller.read_until(f"left:    {label}")
    supply.kill()
    await controller.read_until("left:    supply-1")
    assert "Traceback" not in controller.errors() + scope.errors()
