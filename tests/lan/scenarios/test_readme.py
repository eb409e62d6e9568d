"""The README's commands and programs, run as written. A machine that is not paired must read nothing."""

import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.tools.cli import covey_command

pytestmark = [pytest.mark.lan, pytest.mark.newest_python]

ROOT = Path(__file__).parents[3]
README = (ROOT / "README.md").read_text(encoding="utf-8")
INVITE, JOIN, SUB, PUB, AGENT, PEERS, FIND = re.findall(r"^(kitchen|cellar)\$ (covey .*)$", README, re.M)
DISPLAY, THERMOMETER, CALLER, LISTENER = re.findall(r"```python\n(.*?)```", README, re.S)


@pytest.mark.promise("private")
async def test_two_machines_join_and_exchange_encrypted_messages(lan, tmp_path):
    hosts = {host.name: host for host in lan(["kitchen", "cellar", "outsider"]).hosts}

    async def start(name, *arguments):
        variables = ["env", "-u", "XDG_CONFIG_HOME", f"HOME={tmp_path / name}"]
        return await hosts[name].start([*variables, sys.executable, "-u", "-P", *arguments])

    async def command(name, line):
        return await start(name, "-m", *shlex.split(line))

    inviting = await command(*INVITE)
    code = (await inviting.readline()).split()[-1]
    joining = await command(JOIN[0], JOIN[1].replace("69-bacon-zenith", code))
    assert f"\n{await joining.readline()}\n" in README
    assert (await joining.wait(), await inviting.wait()) == (0, 0)

    outsider = await command("outsider", "covey sub temp/ --count 1")
    subscribers = [await command(*SUB), await start("cellar", "-c", DISPLAY)]
    # The README's reader starts to publish after the subscribers are running.
    ready = (
        "import covey.blocking as covey\nwith covey.Node() as node: node.wait_subscribed('temp/kitchen', 2)"
    )
    assert await (await start("kitchen", "-c", ready)).wait() == 0
    patient_pub = f"{PUB[1]} --wait 60"  # The default is too short for a starved machine.
    for publish in (lambda: command(PUB[0], patient_pub), lambda: start("kitchen", "-c", THERMOMETER)):
        publisher = await publish()
        assert await publisher.wait() == 0
        for subscriber in subscribers:
            assert (await subscriber.readline()).split()[-2:] == ["temp/kitchen", "21.5"]
        assert "covey invite" not in publisher.errors()

    await command("outsider", "covey pub temp/outsider first --wait 60")
    assert "temp/outsider" in await outsider.readline()


async def test_peers_and_find_show_the_agent_and_its_port(lan, tmp_path):
    hosts = {host.name: host for host in lan(["kitchen", "cellar"]).hosts}

    async def command(name, line):
        return await hosts[name].start([*covey_command(), *shlex.split(line)[1:]])

    server = await hosts["cellar"].start(
        [sys.executable, "-u", "-m", "http.server", "8080", "-d", str(tmp_path)]
    )
    await server.readline()
    await (await command(*AGENT)).readline()

    found = await (await command(FIND[0], f"{FIND[1]} --wait 60")).finish()
    assert found.output == f"{hosts['cellar'].address}:8080\n"
    listed = await (await command(*PEERS)).finish()
    assert listed.output.split()[0] == "cellar"


async def test_the_caller_gets_the_commands_answer(lan):
    (host,) = lan(hosts=1).hosts
    (serve,) = re.findall(r"`covey (serve .*?)`", README)
    await (await host.start([*covey_command(), *shlex.split(serve)])).readline()
    called = await (await host.start([sys.executable, "-c", CALLER])).finish()
    assert (called.status, called.output) == (0, "HELLO\n")


async def test_the_socket_reads_the_examples_feed(lan):
    publisher, listener = lan(hosts=2).hosts
    await publisher.start([sys.executable, str(ROOT / "examples" / "pgm_weather.py"), "publish"])
    program = await listener.start([sys.executable, "-c", LISTENER])
    assert re.fullmatch(r"weather: \d+ degrees", await program.readline(timeout=60))
