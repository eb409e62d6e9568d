"""Nodes of earlier commits work in one mesh with the current one, in every security mode."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from covey import Secret
from tests.conftest import missing
from tests.mesh.key_helpers import CertificateAuthority, Pins

pytestmark = [pytest.mark.lan, pytest.mark.slow, pytest.mark.xdist_group("earlier releases")]

ROOT = Path(__file__).parents[2]
PROGRAM = Path(__file__).parent / "programs" / "any_release.py"
COMMITS = ("c992b84", "4ec92f87")
PARTS = ("src", "discovery", "mesh", "messaging", "security", "tools", "transports")


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """Return the folder from which each member imports covey."""
    found = {"current": ROOT / "src"}
    for commit in COMMITS:
        command = ["git", "-c", "safe.directory=*", "archive", commit, *PARTS]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True)
        if archive.returncode:
            missing(f"needs the commit {commit}; `git fetch --unshallow` gets it")
        folder = tmp_path_factory.mktemp(commit)
        subprocess.run(["tar", "-x", "--no-same-owner", "-C", folder], input=archive.stdout, check=True)
        found[commit] = folder / "src"
    return found


def enroll(names, mode, folder):
    if mode == "secret":
        Secret.generate().save(folder / "secret")
    elif mode == "pinned":
        pins = Pins(folder)
        for name in names:
            pins.member(name).keys.save(pins.keys / f"{name}.secret")
    elif mode == "authority":
        authority = CertificateAuthority(folder)
        for name in names:
            authority.member(name)


@pytest.mark.parametrize("mode", ["open", "secret", "pinned", "authority"])
async def test_topics_calls_and_goodbyes_cross_releases(lan, sources, tmp_path, mode):
    enroll(sources, mode, tmp_path)
    hosts, members = lan(hosts=len(sources)).hosts, {}
    for host, (name, source) in zip(hosts, sources.items(), strict=True):
        arguments = name, ",".join(sources.keys() - {name}), mode, str(tmp_path)
        members[name] = await host.start(
            [sys.executable, str(PROGRAM), *arguments], env={"PYTHONPATH": str(source)}
        )
    for member in members.values():
        await member.read_json(step="subscribed", timeout=120)

    # Every session of the current node has to be resumed, in both directions.
    await asyncio.sleep(0.5)
    hosts[0].shell(
        "nft 'table ip harm { chain input { type filter hook input priority 0; "
        "meta l4proto tcp reject with tcp reset; }; }'\nsleep 0.3\nnft delete table ip harm"
    )

    for name, member in members.items():
        report, peers = await member.read_json(step="done", timeout=120), sources.keys() - {name}
        assert Path(report["source"]).is_relative_to(sources[name])
        assert (report["numbers"], report["missed"]) == ({peer: list(range(60)) for peer in peers}, 0)
        assert report["answers"] == dict.fromkeys(peers, 42)
        assert report["kept"] == {f"state/{member}": "online" for member in sources}
    for leaving in (COMMITS[0], "current"):
        member = members.pop(leaving)
        await member.write("\n")
        assert await member.wait(60) == 0, member.stderr()
        for other in members.values():
            assert (await other.read_json(exited=leaving, timeout=60))["reason"] == "goodbye"
