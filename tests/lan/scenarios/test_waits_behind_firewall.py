"""Each wait for a member starts mDNS, which is all that passes a firewall like ufw."""

import sys

import pytest

import covey
from tests.lan.scenarios.test_pairing import FIREWALL

pytestmark = pytest.mark.lan

MEMBER = """
import asyncio, covey
async def main():
    async with covey.Node("walled") as node, node.offer("web", 80, check="none"), node.sealed_group("team"):
        await node.publish("state", b"on", keep=True)
        async with node.serve("echo", lambda request: request), node.subscribe("news"):
            node._running._sources.mdns.urgent.set()
            print("ready", flush=True)
            await node.forever()
covey.run(main())
"""


async def wait_members(node):
    async with node.sealed_group("team") as group:
        await group.wait_members()


async def follow(node):
    async for found in node.follow("web"):
        if found:
            return


WAITS = {
    "wait_for_peers": lambda node: node.wait_for_peers(),
    "wait_for_service": lambda node: node.wait_for_service("echo"),
    "wait_subscribed": lambda node: node.wait_subscribed("news"),
    "wait_members": wait_members,
    "wait_settled": lambda node: node.wait_settled(),
    "call": lambda node: node.call("echo", b""),
    "whisper": lambda node: node.whisper("walled", b""),
    "get": lambda node: node.get("state", timeout=30),
    "find": lambda node: node.find("web", count=1),
    "follow": follow,
}


@pytest.fixture
async def office(lan, tmp_path):
    """Return a host and a secret. The mesh's only member runs on another host, behind a firewall."""
    office, desktop = lan(2).hosts
    desktop.shell(FIREWALL)
    secret = covey.Secret.generate()
    secret.save(tmp_path / "secret")
    member = await desktop.start(
        [sys.executable, "-c", MEMBER], env={"COVEY_SECRET_FILE": str(tmp_path / "secret")}
    )
    await member.read_until("ready")
    return office, secret


@pytest.mark.parametrize("wait", WAITS)
async def test_a_wait_starts_mdns_and_meets_the_member(office, wait):
    host, secret = office
    with host.inside():
        async with covey.Node(secret=secret) as node:
            await WAITS[wait](node)
            mdns = node._running._sources.mdns
            assert mdns.wanted.is_set() or mdns.urgent.is_set()
            await node.wait_for_peers()
            assert [peer.name for peer in node.peers()] == ["walled"]
