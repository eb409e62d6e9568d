"""The README's two machines, run as written: no variables, and a third machine that must read nothing."""

from __future__ import annotations

import re
import shlex
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.lan, pytest.mark.newest_python]

README = (Path(__file__).parents[3] / "README.md").read_text(encoding="utf-8")


@pytest.mark.promise("private")
async def test_two_machines_join_and_exchange_encrypted_messages(lan, tmp_path):
    hosts = {host.name: host for host in lan(["kitchen", "cellar", "outsider"]).hosts}

    async def start(name, *arguments):
        variables = ["env", "-u", "XDG_CONFIG_HOME", f"HOME={tmp_path / name}"]
        return await hosts[name].start([*variables, sys.executable, "-u", "-P", *arguments])

    async def command(name, line):
        return await start(name, "-m", *shlex.split(line))

    invite, join, sub, pub = re.findall(r"^(kitchen|cellar)\$ (covey .*)$", README, re.M)
    display, thermometer = re.findall(r"```python\n(.*?)```", README, re.S)

    inviting = await command(*invite)
    code = (await inviting.readline()).split()[-1]
    joining = await command(join[0], join[1].replace("69-bacon-zenith", code))
    assert f"\n{await joining.readline()}\n" in README
    assert (await joining.wait(), await inviting.wait()) == (0, 0)

    outsider = await command("outsider", "covey sub temp/ --count 1")
    subscribers = [await command(*sub), await start("cellar", "-c", display)]
    # The README's reader starts to publish after the subscribers are running.
    ready = (
        "import covey.blocking as covey\nwith covey.Node() as node: node.wait_subscribed('temp/kitchen', 2)"
    )
    assert await (await start("kitchen", "-c", ready)).wait() == 0
    patient_pub = f"{pub[1]} --wait 60"  # The default is too short for a starved machine.
    for publish in (lambda: command(pub[0], patient_pub), lambda: start("kitchen", "-c", thermometer)):
        publisher = await publish()
        assert await publisher.wait() == 0
        for subscriber in subscribers:
            assert (await subscriber.readline()).split()[-2:] == ["temp/kitchen", "21.5"]
        assert "covey invite" not in publisher.errors()

    await command("outsider", "covey pub temp/outsider first --wait 60")
    assert "temp/outsider" in await outsider.readline()
