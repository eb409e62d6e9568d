"""The commands of `docs/agent.md` and `docs/discovery.md` print what those pages show."""

import re
import shlex
import signal
import sys
from pathlib import Path

import pytest

from tests.tools.cli import covey_command

pytestmark = pytest.mark.lan

DOCS = Path(__file__).parents[3] / "docs"
_COMMAND = re.compile(r"^(\w+)\$ covey ([^|\n]+)", re.M)
_LOG_LINE = re.compile(r"^[\d-]{10}T\d\d:\d\d:[\d.]+ .+$", re.M)


def stable_part(line):
    """Remove the time, the node's address and the backend, which differ from run to run."""
    return re.sub(r"^\S+ |tcp://\S+| via \w+|\([\d./]+\)", "", line)


async def start(hosts, name, arguments):
    return await hosts[name].start([*covey_command(), *shlex.split(arguments)])


async def expect(program, lines):
    """Read the program's output until it has printed these lines, in this order."""
    for line in lines:
        while stable_part(await program.readline()) != stable_part(line):
            pass


async def test_an_agent_reports_an_offer_and_the_death_of_its_node(lan, tmp_path):
    page = (DOCS / "agent.md").read_text(encoding="utf-8")
    hosts = {host.name: host for host in lan(["kitchen", "cellar"]).hosts}
    watch, offer, find, *_ = _COMMAND.findall(page)
    log = _LOG_LINE.findall(page)

    server = await hosts["cellar"].start(
        [sys.executable, "-u", "-m", "http.server", "8080", "-d", str(tmp_path)]
    )
    await server.readline()
    watching = await start(hosts, *watch)
    await expect(watching, log[:2])
    offering = await start(hosts, *offer)
    await expect(watching, log[2:-2])

    found = await (await start(hosts, *find)).finish()
    assert found.output == f"{hosts['cellar'].address}:8080\n"

    offering.send_signal(signal.SIGKILL)
    await expect(watching, log[-2:])
    found = await (await start(hosts, *find)).finish()
    assert "nobody offers web" in found.errors


async def test_peers_and_the_doctor_see_a_node_on_another_machine(lan):
    page = (DOCS / "discovery.md").read_text(encoding="utf-8")
    hosts = {host.name: host for host in lan(["kitchen", "cellar"]).hosts}
    agent, peers, doctor = _COMMAND.findall(page)

    await expect(await start(hosts, *agent), _LOG_LINE.findall(page))
    listed = await (await start(hosts, *peers)).finish()
    assert listed.output.split()[0] == "cellar"

    diagnosis = await (await start(hosts, *doctor)).finish()
    assert f"1 node of this mesh nearby ({hosts['cellar'].address})" in diagnosis.output
