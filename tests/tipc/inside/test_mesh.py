"""Nodes of a mesh on two TIPC nodes that have no IP between them."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import covey
from covey.mesh.events import Entered, Exited, Whisper
from tests.lan import Program
from tests.tipc.cluster import Cluster, Node, wait_until_nodes
from tests.waiting import event_of

REMOTE = """
import asyncio, sys
import covey

async def main():
    secret = covey.Secret.load(sys.argv[1]) if sys.argv[1] else None
    async with covey.Node("there", mesh="lab", secret=secret) as node, node.subscribe("to/there") as inbox:
        print("up", flush=True)
        await node.wait_for_peers(1)
        await node.wait_subscribed("to/here")
        print(await node.publish("to/here", b"published there"), flush=True)
        async for message in inbox:
            await node.whisper(node.peers()[0], b"heard " + message.data)

asyncio.run(main())
"""

LEAVING = """
import asyncio, sys
import covey

async def main():
    async with covey.Node("there", mesh="lab", secret=covey.Secret.load(sys.argv[1])) as node:
        await node.wait_subscribed("will")
        await node.last_words("will", b"died")

asyncio.run(main())
"""


@pytest.fixture
def secret(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, covey.Secret]:
    made = covey.Secret.generate()
    path = tmp_path_factory.mktemp("secret") / "lab.secret"
    made.save(path)
    return str(path), made


@contextlib.asynccontextmanager
async def remote(there: Node, path: str) -> AsyncIterator[Program]:
    async with there.forked_python("-c", REMOTE, path) as program:
        assert await program.readline(timeout=120) == "up"
        yield program


@pytest.mark.usefixtures("here")
async def test_a_secret_mesh_forms_talks_and_notices_death(
    there: Node, secret: tuple[str, covey.Secret]
) -> None:
    path, key = secret
    async with covey.Node("here", mesh="lab", secret=key) as node, node.subscribe("to/here") as inbox:
        events = node.events()
        async with remote(there, path) as program:
            entered = await event_of(events, Entered)
            assert isinstance(entered, Entered)
            assert entered.peer.endpoint.startswith("tipc://")
            assert entered.peer.public_key is not None
            async with asyncio.timeout(60):
                message = await anext(aiter(inbox))
                assert message.data == b"published there"
                await node.wait_subscribed("to/there")
                await node.publish("to/there", b"published here")
            whisper = await event_of(events, Whisper)
            assert isinstance(whisper, Whisper)
            assert whisper.frames[0] == b"heard published here"
            program.kill()
            assert (await event_of(events, Exited)).reason == "withdrawn"


@pytest.mark.parametrize("has_ip", [False, True])
async def test_an_orderly_exit_is_a_goodbye_and_publishes_no_last_words(secret, has_ip):
    path, key = secret
    with Cluster(addresses=has_ip) as cluster, cluster.nodes[0].entered():
        async with covey.Node("here", mesh="lab", secret=key) as node, node.subscribe("will") as wills:
            events = node.events()
            async with cluster.nodes[1].forked_python("-c", LEAVING, path):
                assert (await event_of(events, Exited)).reason == "goodbye"
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5):
                    await anext(aiter(wills))


@pytest.mark.usefixtures("here")
async def test_a_cut_link_ends_the_peer_and_its_return_brings_it_back(
    cluster: Cluster, here: Node, there: Node, secret: tuple[str, covey.Secret]
) -> None:
    path, key = secret
    async with covey.Node("here", mesh="lab", secret=key) as node, remote(there, path):
        events = node.events()
        await event_of(events, Entered)
        cluster.cut()
        try:
            await event_of(events, Exited)
        finally:
            cluster.restore()
            await asyncio.to_thread(wait_until_nodes, here, 2)
        await event_of(events, Entered)


@pytest.mark.usefixtures("here")
async def test_an_open_mesh_forms_too(there: Node) -> None:
    async with covey.Node("here", mesh="lab") as node, remote(there, ""):
        await node.wait_for_peers(1, timeout=60)
        assert node.peers()[0].via in ("tipc", "hello")


@pytest.mark.usefixtures("here")
async def test_a_newcomer_finds_and_calls_a_member_after_a_rotation(there: Node) -> None:
    program = Path(__file__).parents[2] / "lan" / "programs" / "rotated_member.py"
    async with there.forked_python(str(program), "{}") as member:
        assert "rotated" in await member.readline(timeout=120)
        async with covey.Node(secret=covey.Secret(b"\1" * 32)) as node:
            await node.wait_for_service("echo", timeout=60)
            assert await node.call("echo", 7, timeout=60) == 7
