"""The controller of the examples, and the application of "Ship a device", follow instruments on other hosts."""

import ast
import asyncio
import re
import sys
from pathlib import Path

import pytest

import covey
from tests.lan.scenarios.test_misaddressed_devices import ADDRESSES, misaddress
from tests.waiting import until

pytestmark = pytest.mark.lan

EXAMPLES = Path(__file__).parents[1] / "examples"


async def test_the_controller_sees_instruments_arrive_change_and_leave(lan):
    desk, bench, rack = lan(3).hosts

    async def start(host, name, *arguments):
        return await host.start([sys.executable, str(EXAMPLES / name), *arguments])

    scope = await start(bench, "instrument.py", "scope-1", "DS1054")
    controller = await start(desk, "controller.py")
    while not (arrival := await controller.readline()).endswith("idle"):
        pass  # A new port is down until its first check has passed.
    port = int(re.search(r":(\d+):", arrival)[1])
    label = f"scope-1 (DS1054) at {bench.address}:{port}"
    assert arrival.endswith(f": {label}: idle")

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
    await controller.read_until("left:    scope-1")
    supply.kill()
    await controller.read_until("left:    supply-1")
    assert "Traceback" not in controller.errors() + scope.errors()


async def test_the_controller_shows_a_working_address_of_a_hidden_or_down_instrument(lan):
    network = lan(["desktop", "factory", "none"])
    misaddress(network, {"factory": ADDRESSES["factory"]})
    for name in ("factory", "none"):
        await network[name].start([sys.executable, str(EXAMPLES / "instrument.py"), name, "DS1054"])
    controller = await network["desktop"].start([sys.executable, str(EXAMPLES / "controller.py")])
    lines = []

    async def shown(pattern):
        while not (match := re.search(pattern, "\n".join(lines))):
            lines.append(await controller.readline())
        return match

    await shown(r"none \(DS1054\) at [\d.:]+ idle")
    misaddress(network, {"none": ADDRESSES["none"]})
    for name in ("factory", "none"):
        match = await shown(rf"{name} \(DS1054\) at \[(fe80:.+)\]:(\d+): idle")
        with network["desktop"].inside():
            reader, writer = await asyncio.open_connection(match[1], int(match[2]))
        writer.write(b"*IDN?\n")
        assert await reader.readline() == f"DS1054,{name}\n".encode()
        writer.close()
        await writer.wait_closed()


async def test_the_guides_application_reaches_its_devices_and_dns_sd_lists_them(lan):
    page = (EXAMPLES.parent / "docs" / "discovery.md").read_text(encoding="utf-8")
    device, application, longer = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[:3]
    network = lan(["desktop", "normal", "factory"])
    misaddress(network, {"factory": ADDRESSES["factory"]})
    joining = f"    fingerprint = 'f' * 240\n    {longer}    while True:"
    await network["normal"].start([sys.executable, "-c", device.replace("    while True:", joining), "A1"])
    await network["factory"].start([sys.executable, "-c", device, "B2"])

    listing = await network["desktop"].start([sys.executable, "-c", application])
    while ast.literal_eval(await listing.readline()) != {"A1": "ready", "B2": "ready"}:
        pass
    with network["desktop"].inside():
        async with covey.Node(mesh="acme-instruments", trust="open") as node:
            (found,) = await node.find("instrument", tags={"fingerprint": "f" * 240}, count=1)
            assert found.properties["serial"] == "A1"
        async with covey.browse("_acme._tcp") as events:
            await until(lambda: {one.properties["serial"] for one in events.services} == {b"A1", b"B2"})
