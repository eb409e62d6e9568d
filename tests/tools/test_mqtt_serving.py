"""How clients and members find a broker."""

from __future__ import annotations

import sys

import pytest

from tests.conftest import LanFactory

pytestmark = pytest.mark.lan
COVEY = [sys.executable, "-m", "covey"]


async def test_devices_find_a_broker_and_members_see_its_port(lan: LanFactory) -> None:
    kitchen, cellar = lan(["kitchen", "cellar"]).hosts
    await kitchen.start([*COVEY, "mqtt", "--name", "broker", "--port", "1885"])
    browser = await cellar.start([*COVEY, "browse", "_mqtt._tcp", "--follow"])
    found = await browser.read_until("broker")
    assert "\t1885\t" in found
    listed = await cellar.run([*COVEY, "peers", "--wait", "5"])
    assert "mqtt:1885" in listed.output
