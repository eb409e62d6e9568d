"""Unpaired machines print the command to pair them, and their running programs meet afterwards."""

import sys

import pytest

pytestmark = pytest.mark.lan

THERMOMETER = """
import covey.blocking as covey
with covey.Node(mesh="lab") as node:
    node.publish("temp", 21.5)
"""


async def test_unpaired_machines_are_told_the_command_and_members_are_not(lan, tmp_path):
    kitchen, cellar, outsider = lan(["kitchen", "cellar", "outsider"]).hosts

    def python(home, *arguments):
        variables = [f"XDG_CONFIG_HOME={tmp_path / home}", "COVEY_MESH=lab"]
        return ["env", *variables, sys.executable, "-u", *arguments]

    def covey(home, *arguments):
        return python(home, "-m", "covey", *arguments)

    agents = [await host.start(covey(host.name, "agent")) for host in (kitchen, cellar, outsider)]
    for agent in agents:
        await agent.read_until("started")
    for command in (
        covey("cellar", "peers"),
        covey("cellar", "get", "x"),
        python("sensor", "-c", THERMOMETER),
    ):
        errors = (await cellar.run(command, check=False)).errors
        assert kitchen.address in errors
        assert "run `covey invite --mesh lab` there" in errors
    assert "sudo covey join --system CODE" in (await cellar.run(covey("service", "peers"))).errors
    through_seed = await cellar.run(covey("cellar", "peers", "--gossip-connect", kitchen.address))
    assert f"covey invite --mesh lab --seed {kitchen.address}:5670" in through_seed.errors

    inviting = await kitchen.start(covey("kitchen", "invite"))
    await cellar.run(covey("cellar", "join", (await inviting.readline()).split()[-1]))
    await agents[1].read_until(f"tcp://{kitchen.address}:")
    assert "covey invite" not in (await cellar.run(covey("cellar", "peers", "--wait", "2"))).errors


async def test_the_doctor_tells_two_accounts_of_a_machine_how_to_pair(lan, tmp_path):
    (kitchen,) = lan(["kitchen"]).hosts

    def covey(home, command):
        return ["env", f"XDG_CONFIG_HOME={tmp_path / home}", sys.executable, "-u", "-m", "covey", command]

    agent = await kitchen.start(covey("service", "agent"))
    await agent.read_until("started")
    assert "sudo covey join --system CODE" in (await kitchen.run(covey("user", "doctor"), check=False)).output
