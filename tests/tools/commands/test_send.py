"""The output and the exit status of `covey send`."""

import asyncio
import json
import sys

import pytest

import covey.blocking as covey
from covey.files.transfer import Progress
from covey.mesh.headers import HEADER_HOST
from covey.mesh.node import Node
from covey.tools.commands.send import progress_text
from tests.files.trees import read_tree, write_tree
from tests.tools.cli import run_covey


@pytest.mark.parametrize(
    ("progress", "text"),
    [
        (Progress("hashing", 4 * 10**9, 16 * 10**9), "hashing: 4.0 GB of 16 GB (25%)"),
        (
            Progress("sending", 1, 2, 2, 1),
            "sending to 2 machines: the slowest has 1 B of 2 B (50%); waiting for 1 more",
        ),
        (Progress("waiting", missing=3), "waiting for 3 machines"),
    ],
)
def test_progress_is_one_line(progress, text):
    assert progress_text(progress) == text


@pytest.mark.integration
@pytest.mark.skipif(sys.platform == "win32", reason="the names are invalid there")
def test_names_are_text_and_any_failure_is_the_exit_status(tmp_path, covey_network):
    source = str(write_tree(tmp_path / "data", {"a\x1b[2J\nb": b"new"}))
    write_tree(tmp_path / "in/data", {"a\x1b[2J\nb": b"own", "extra": b"1"})
    with covey.Node("gpu\x1b1") as node, covey.receive_files(node, tmp_path / "in"):
        done = run_covey("send", source, "--dry-run")
        assert done.returncode == 1
        assert done.stdout.splitlines() == [
            r"gpu\x1b1   failed     'data/a\x1b[2J\nb' was changed on that machine, or not written by covey;"
            " --exclude '/a?\\[2J?b' leaves it alone, or --force replaces it",
            r"  replace  data/a\x1b[2J\nb",
        ]
        done = run_covey("send", source, "--force")
        assert done.returncode == 0
        assert done.stdout.endswith("; kept 1 file that the source lacks\n")
        done = run_covey("send", source, "--json", "--delete")
        assert (
            json.loads(done.stdout).items()
            >= {"machine": "gpu\x1b1", "outcome": "updated", "deleted": 1}.items()
        )
    assert read_tree(tmp_path / "in/data") == read_tree(tmp_path / "data")


@pytest.mark.integration
@pytest.mark.parametrize(("maintenance", "options"), [("", ()), ("disk", ()), ("disk", ("--to", "other"))])
async def test_without_a_receiver_it_fails_and_says_what_to_do(tmp_path, covey_network, maintenance, options):
    async with Node("other", headers={HEADER_HOST: "other"}) as agent:
        machine = agent._running.start_machine()
        await machine.announce()
        machine.set_maintenance(maintenance)
        done = await asyncio.to_thread(run_covey, "send", str(tmp_path), "--wait", "3", *options)
    assert done.returncode == 1
    assert ("covey receive FOLDER" in done.stderr) == (not options)
