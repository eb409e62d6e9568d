"""The command line on two TIPC nodes that have no IP at all, not even loopback."""

import asyncio
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest

import covey
from tests.lan import Program
from tests.tipc.cluster import Cluster, Node, wait_until_nodes
from tests.tipc.inside.conftest import TOLERANCE_MS


@pytest.fixture(scope="module")
def secret_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("secret") / "lab.secret"
    covey.Secret.generate().save(path)
    return path


def running(node: Node, *argv: str) -> AbstractAsyncContextManager[Program]:
    """Run `covey` on a node, and kill it afterwards."""
    return node.forked_python("-m", "covey", *argv)


async def until(program: Program, *kinds: str) -> dict[str, dict[str, Any]]:
    """Read events until one of each kind has come, in any order; return the last of each."""
    found: dict[str, dict[str, Any]] = {}
    async with asyncio.timeout(120):
        while not found.keys() >= set(kinds):
            event = await program.read_json(timeout=120)
            found[event["event"]] = event
    return found


def test_the_guests_have_no_ip_network(cluster: Cluster) -> None:
    for node in cluster.nodes:
        assert "inet" not in node.run("ip", "address")
        assert node.run("ip", "route") == node.run("ip", "-6", "route") == ""


async def test_agents_meet_lose_and_regain_each_other(cluster: Cluster, secret_file: Path) -> None:
    here, there = cluster.nodes
    agent = ["agent", "--json", "--mesh", "lab", "--secret-file", str(secret_file), "--name"]
    async with running(here, *agent, "here") as near:
        events = await until(near, "started", "node_up", "link_up")
        link = {"name": cluster.link(here), "up": True, "tolerance_ms": TOLERANCE_MS}
        tipc = events["started"]["tipc"]
        assert (tipc["available"], tipc["identity"], tipc["links"]) == (True, here.name, [link])
        assert tipc["bearers"] == [f"eth:{here.device}"]
        assert events["node_up"]["identity"] == there.name
        assert events["link_up"]["link"] == link["name"]

        async with running(there, *agent, "there") as far:
            entered = (await until(near, "entered"))["entered"]
            assert (entered["name"], entered["endpoint"][:7]) == ("there", "tipc://")
            assert (await until(far, "entered"))["entered"]["name"] == "here"
            far.kill()
            exited = (await until(near, "exited"))["exited"]
            assert (exited["name"], exited["reason"]) == ("there", "withdrawn")

        async with running(there, *agent, "again") as far:
            await asyncio.gather(until(near, "entered"), until(far, "entered"))
            try:
                cluster.cut()
                events = await until(near, "exited", "link_down", "node_down")
                assert events["link_down"]["link"] == link["name"]
                assert events["node_down"]["identity"] == there.name
                assert events["exited"]["reason"] == "out of reach"
                await until(far, "exited")
            finally:
                cluster.restore()
                await asyncio.to_thread(wait_until_nodes, here, 2)
            events = await until(near, "entered", "link_up", "node_up")
            assert events["entered"]["name"] == "again"
            assert (await until(far, "entered"))["entered"]["name"] == "here"


async def test_a_published_message_is_printed_by_the_other_agent(cluster: Cluster, secret_file: Path) -> None:
    here, there = cluster.nodes
    mesh = ["--mesh", "lab", "--secret-file", str(secret_file)]
    async with (
        asyncio.timeout(120),
        running(there, "sub", "temp/", "--count", "1", *mesh) as sub,
        running(here, "pub", "temp/kitchen", "21.5", "--wait", "30", *mesh) as pub,
    ):
        receipt = await pub.finish(timeout=120)
        assert receipt.status == 0, receipt
        printed = await sub.finish(timeout=120)
        assert (printed.status, printed.output) == (0, "temp/kitchen 21.5\n")
