"""Network interfaces on Windows, where the display names differ from the names that the API takes."""

from collections.abc import Sequence

import pytest

from tests.lan.host import Host
from tests.mesh.conftest import RemoteFactory

pytestmark = pytest.mark.lan


async def test_ipv6_only_nodes_reach_each_other(
    remote: RemoteFactory, windows: Sequence[str], windows_host: tuple[Host, Host]
) -> None:
    for host in windows_host:
        host.shell("ip -4 addr flush dev eth0")
    lin = await remote("lin", windows_host[1], "mesh=lab")
    win = await remote("win", windows_host[0], "mesh=lab", python=windows, start_timeout=60.0)
    for node in (lin, win):
        assert "tcp://[fe80::" in (await node.wait_event("Entered"))["endpoint"]
    await win.ask("subscribe", topic="temp/")
    await lin.ask("wait_subscribed", topic="temp/", count=1)
    await lin.ask("publish", topic="temp/kitchen", data="21.5")
    assert (await win.wait_event("message"))["topic"] == "temp/kitchen"
