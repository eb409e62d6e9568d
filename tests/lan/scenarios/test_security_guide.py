"""Follows docs/authority.md, command by command."""

import os
import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.conftest import LanFactory
from tests.lan import Host
from tests.lan.host import environment
from tests.lan.program import Completed, Program

pytestmark = pytest.mark.lan

GUIDE = Path(__file__).parents[3] / "docs" / "authority.md"
_LINE = re.compile(r"^(owner|kitchen|cellar)\$ (.+)$", re.M)
TYPIST = Path(__file__).parents[1] / "programs" / "typist.py"
_PASSPHRASE = ("Passphrase for", "correct horse")
PROMPTS = {
    "authority new": ("New passphrase for", "correct horse", "Repeat for confirmation", "correct horse"),
    "join approve": ("Does the machine show the same words?", "y", *_PASSPHRASE),
    "covey remove cellar": (*_PASSPHRASE, "Remove cellar?", "y"),
}
"""The prompts that the owner sees, and the replies."""
SETUP = """
owner$ covey authority new lab
cellar$ covey join request --mesh lab > request
owner$ scp cellar:request cellar.request
owner$ covey join approve cellar.request --name cellar
owner$ scp cellar.request.membership cellar:membership
cellar$ covey join accept membership
"""
USE = """
cellar$ covey sub temp/ --count 1 --mesh lab &
kitchen$ covey agent --mesh lab --json &
kitchen$ covey pub temp/oven 180 --mesh lab
kitchen$ covey serve oven --mesh lab -- tr a-z A-Z &
cellar$ covey call oven heat --mesh lab
kitchen$ covey pub alarm fire --mesh lab
kitchen$ covey serve safe --mesh lab -- cat
"""
"""Commands between the guide's joining and its removal."""
REFUSALS = {
    ("kitchen", "pub", "alarm"): "publish on temp/**, not 'alarm'",
    ("kitchen", "serve", "safe"): "offer services oven, not 'safe'",
}
"""What certificates forbid."""
SCP = """#!/bin/sh
# stands in for scp: a host's home is the folder of its name beside ours
set -e
place() { case "$1" in *:*) echo "$HOMES/${1%%:*}/${1#*:}" ;; *) echo "$1" ;; esac; }
cp "$(place "$1")" "$(place "$2")"
"""


class Story:
    """The three machines of the guide."""

    def __init__(self, homes: Path, hosts: dict[str, Host]) -> None:
        self.homes = homes
        self.hosts = hosts
        tools = homes / "bin"
        tools.mkdir()
        for name, text in (
            ("scp", SCP),
            ("covey", f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -P -m covey "$@"\n'),
        ):
            (tools / name).write_text(text)
            (tools / name).chmod(0o755)
        for name in hosts:
            (homes / name).mkdir()

    def _script(self, name: str, command: str) -> list[str]:
        """Return a shell's command line. A forked covey could connect before a member has read a new list."""
        home = self.homes / name
        words = {
            "HOME": str(home),
            "HOMES": str(self.homes),
            "PATH": f"{self.homes / 'bin'}:{os.environ['PATH']}",
            "PYTHONPATH": environment()["PYTHONPATH"],
        }
        return [
            "env",
            "-u",
            "XDG_CONFIG_HOME",
            "-C",
            str(home),
            *(f"{k}={v}" for k, v in words.items()),
            "sh",
            "-c",
            command,
        ]

    async def run(self, name: str, command: str) -> Completed | Program:
        """Run a command of the guide on its machine; one that ends in & is left running.

        The owner answers all prompts.
        """
        host = self.hosts[name]
        if command.endswith("&"):
            return await host.start(self._script(name, "exec " + command.removesuffix("&")))
        script = self._script(name, command)
        typed = [word for prompt in PROMPTS if prompt in command for word in PROMPTS[prompt]]
        if typed:
            script = [sys.executable, str(TYPIST), *typed, "--", *script]
        program = await host.start(script)
        return await program.finish()


async def test_the_guide_creates_joins_restricts_and_revokes(lan: LanFactory, tmp_path: Path) -> None:
    joining, heading, removing = GUIDE.read_text().partition("### Publish the revocation list")
    commands = _LINE.findall(f"{SETUP}{joining}{USE}{heading}{removing}cellar$ covey peers --mesh lab")
    assert [len(_LINE.findall(text)) for text in (joining, removing)] == [5, 3]
    network = lan(["owner", "kitchen", "cellar"])
    story = Story(tmp_path, {host.name: host for host in network.hosts})
    running: dict[str, Program] = {}
    words: dict[str, str] = {}
    for name, command in commands:
        verb = command.split()[1]
        refusal = REFUSALS.get((name, verb, command.split()[2]), "")
        # The default of two seconds is too short for a starved machine.
        wait = " --wait 20" if verb in ("pub", "call") and not refusal else ""
        if verb == "pub" and refusal:
            wait = " --wait 3600"  # The permission is checked first.
        done = await story.run(name, command + wait)
        if isinstance(done, Program):
            running[verb] = done
            if verb == "agent":
                await done.read_json(event="entered")
            elif verb == "serve":
                assert (await done.readline()).endswith(" serves oven in mesh lab")
            continue
        # The owner is no member, so its removal is not in effect yet.
        status = 1 if verb == "remove" else 0
        assert done.status == (2 if refusal else status), (command, done.output, done.errors)
        assert not refusal or done.errors == f"covey: this node's certificate permits it to {refusal}\n"
        if "join request" in command:
            words[name] = _words(done.errors)
        elif "join approve" in command:
            assert _words(done.output) == words["kitchen" if "kitchen" in command else "cellar"]
        else:
            await _check(verb, done, running)


async def _check(verb: str, done: Completed, running: dict[str, Program]) -> None:
    """Check that the members did what they were permitted to, and nothing else."""
    if verb == "pub" and not done.status:
        assert await running["sub"].readline() == "temp/oven 180"
    elif verb == "call":
        assert done.output == "HEAT\n"
    elif verb == "peers":
        assert "not answer this machine: its key was probably revoked" in done.errors
        assert (await running["agent"].read_json(event="refused", offence="revoked"))["who"] == "cellar"


def _words(text: str) -> str:
    found = re.search(r"^words +(.+)$", text, re.M)
    assert found is not None
    return found.group(1)


async def test_the_guide_pairs_by_codes_and_removes(lan: LanFactory, tmp_path: Path) -> None:
    commands = re.findall(r"^(office|robot)\$ (.+)$", GUIDE.read_text(), re.M)
    create, invite_robot, join_robot, invite_office, join_office, sub, pub, members, remove = commands
    story = Story(tmp_path, {host.name: host for host in lan(["office", "robot"]).hosts})
    (tmp_path / "office" / "passphrase").touch(mode=0o600)
    (tmp_path / "office" / "passphrase").write_text("correct horse\n")
    unlock = "--passphrase-file passphrase"

    async def succeed(name: str, command: str) -> str:
        done = await story.run(name, command)
        assert done.status == 0, (command, done.output, done.errors)
        return done.output

    await succeed(*create)
    for invite, (name, join) in ((invite_robot, join_robot), (invite_office, join_office)):
        inviting = await story.run(invite[0], f"{invite[1]} {unlock} --name {name} &")
        code = (await inviting.readline()).split()[-1]
        await succeed(name, join.replace("69-bacon-zenith", code))
        assert await inviting.wait() == 0

    subscriber = await story.run(sub[0], f"{sub[1]} &")
    await succeed(pub[0], f"{pub[1]} --wait 60")
    assert await subscriber.readline() == "temp/motor 41.5"
    assert "robot" in await succeed(members[0], f"{members[1]} {unlock}")
    await succeed(remove[0], f"{remove[1]} {unlock}")
    assert (await story.run(*pub)).status == 1
