"""Failure detection across hosts: dead nodes are removed quickly, and live ones never."""

from __future__ import annotations

import asyncio

import pytest

from tests.conftest import LanFactory
from tests.lan.event_log import EventLog
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.remote import RemoteNode
from tests.waiting import until

__all__ = ["remote"]

pytestmark = pytest.mark.lan


@pytest.fixture
def security_mode() -> str:
    return "open"


def exits(node: RemoteNode) -> list[str]:
    queue = node.driver.events
    events = [queue.get_nowait() for _ in range(queue.qsize())]
    return [event["name"] for event in events if event["event"] == "Exited"]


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


async def test_a_vanished_host_is_removed_but_a_briefly_unplugged_one_is_not(
    remote: RemoteFactory, lan: LanFactory
) -> None:
    hosts = lan(hosts=3).hosts
    watching = [await remote(name, hosts[at], "mesh=lab") for name, at in (("a", 0), ("b", 1))]
    vanishing = [await remote(name, hosts[2], "mesh=lab") for name in ("known", "connected")]
    for node in (*watching, *vanishing):
        for _ in range(3):
            await node.wait_event("Entered")
    for node in watching:
        await connect(node, vanishing[1])
    await hosts[2].interrupt(1.5)
    await asyncio.sleep(2.0)
    for node in (*watching, *vanishing):
        assert exits(node) == []
    hosts[2].cut()
    gone = [await node.wait_event("Exited") for node in watching for _ in vanishing]
    assert {(event["name"], event["reason"]) for event in gone} == {
        ("known", "expired"),
        ("connected", "expired"),
    }


async def test_failure_detection_works_with_ten_times_shorter_intervals(
    remote: RemoteFactory, lan: LanFactory
) -> None:
    hosts = lan(hosts=2).hosts
    a = await remote("a", hosts[0], "mesh=lab", "evasive=0.15", "expired=3")
    b = await remote("b", hosts[1], "mesh=lab")
    await a.wait_event("Entered", name="b")
    await asyncio.sleep(1.5)
    log = EventLog(a)
    assert log.exits() == []
    b.driver.program.kill()
    (gone,) = await until(lambda: log.events("Exited"))
    assert (gone["name"], gone["reason"]) == ("b", "link lost")
