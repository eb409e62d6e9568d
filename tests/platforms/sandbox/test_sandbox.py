"""Tests in sandboxes that forbid netlink, which Linux uses to list network interfaces, or that lack socket options."""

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


@pytest.mark.parametrize("number", [errno.ENOPROTOOPT, errno.EINVAL], ids=errno.errorcode.get)
async def test_calls_and_topics_need_only_portable_socket_options(lan: LanFactory, number: int) -> None:
    one, other = lan(2).hosts
    limited = [sys.executable, str(Path(__file__).with_name("without_options.py")), str(number)]
    await one.start([*limited, "serve", "echo", "--", "cat"])
    reader = await one.start([*limited, "sub", "--json", "t"])
    for host in (other, one):
        assert "hello" in (await host.run([*limited, "call", "--wait", "30", "echo", "hello"])).output
        await host.run([*limited, "pub", "--wait", "30", "t", "1"])
        await reader.read_json(topic="t")
    done = await other.run([*limited, "doctor", "--wait", "0.5"], check=False)
    assert "receives its own broadcast beacons on eth0" in done.output
    assert "Traceback" not in done.output
