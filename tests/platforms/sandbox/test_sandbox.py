"""Tests in a sandbox that forbids netlink, which Linux uses to list network interfaces."""

from __future__ import annotations

import errno
import json
import sys
from pathlib import Path

import pytest

from tests.conftest import LanFactory

pytestmark = pytest.mark.lan

COVEY = [sys.executable, "-m", "covey"]


@pytest.mark.parametrize("number", [errno.EAFNOSUPPORT, errno.EACCES], ids=["systemd", "Android"])
async def test_nodes_meet_and_commands_work(lan: LanFactory, number: int) -> None:
    one, other = lan(2).hosts
    sandboxed = [sys.executable, str(Path(__file__).with_name("without_netlink.py")), str(number), *COVEY]
    usual = await other.start([*COVEY, "agent", "--json", "--name", "usual"])
    agent = await one.start([*sandboxed, "agent", "--json", "--name", "service"])
    await agent.read_json(event="entered", name="usual")
    await usual.read_json(event="entered", name="service")

    lines = (await one.run([*sandboxed, "interfaces", "--json"])).output.splitlines()
    assert lines == (await one.run([*COVEY, "interfaces", "--json"])).output.splitlines()
    assert [json.loads(line)["address"] for line in lines if json.loads(line)["used"]] == [one.address]
    done = await one.run([*sandboxed, "doctor", "--wait", "0.5"])
    assert "receives its own broadcast beacons on eth0" in done.output
    await one.run([*sandboxed, "browse", "--wait", "0.1"])
