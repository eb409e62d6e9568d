"""Failure detection across hosts: a real kernel refuses connections to a killed node."""

import pytest

from tests.conftest import LanFactory
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.remote import RemoteNode

__all__ = ["remote"]

pytestmark = pytest.mark.lan


@pytest.fixture
def security_mode() -> str:
    return "open"


async def connect(one: RemoteNode, other: RemoteNode) -> None:
    """Connect two nodes that know each other from announcements."""
    await one.ask("whisper", uuid=other.uuid, frames=["connected"])
    await other.wait_event("Whisper")


async def test_killed_nodes_are_gone_because_their_host_refuses_connections(
    remote: RemoteFactory, lan: LanFactory, options: list[str]
) -> None:
    hosts = lan(hosts=2).hosts
    a = await remote("a", hosts[0], *options)
    victims = {name: await remote(name, hosts[1], *options) for name in ("known", "connected")}
    for _ in victims:
        await a.wait_event("Entered")
    await connect(a, victims["connected"])
    for victim in victims.values():
        victim.driver.program.kill()
    gone = [await a.wait_event("Exited") for _ in victims]
    assert {event["name"]: event["reason"] for event in gone} == dict.fromkeys(victims, "link lost")
