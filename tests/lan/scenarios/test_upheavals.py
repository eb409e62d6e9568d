"""Simultaneous and consecutive faults, and the events that nodes report."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import pytest

from tests.conftest import LanFactory
from tests.lan import Host
from tests.lan.event_log import EventLog, all_met
from tests.mesh.conftest import RemoteFactory, remote

__all__ = ["remote"]

pytestmark = pytest.mark.lan

Crowd = Callable[[Sequence[Host]], Awaitable[list[EventLog]]]


@pytest.fixture
def security_mode() -> str:
    return "open"


@pytest.fixture
def crowd(remote: RemoteFactory, options: list[str]) -> Crowd:
    """Start a node on each host, `n0`, `n1` ..., in group `g`; the first is connected to the second."""

    async def start(hosts: Sequence[Host]) -> list[EventLog]:
        # On a busy machine, a host can lack an address for seconds. The simulator tries the default timeouts.
        patient = [*options, "expired=60"]
        made = [EventLog(await remote(f"n{number}", host, *patient)) for number, host in enumerate(hosts)]
        for node in made:
            await node.node.ask("join", group="g")
        await all_met(*made)
        await made[0].node.ask("whisper", uuid=made[1].node.uuid, frames=["connected"])
        await made[1].heard("connected", "n0")
        return made

    return start


async def talk(nodes: Sequence[EventLog], word: str) -> None:
    """Make every node whisper to every other."""
    for node in nodes:
        for other in nodes:
            if node is not other:
                await node.node.ask("whisper", uuid=other.node.uuid, frames=[word])
    for other in nodes:
        await other.heard(word, *(f"n{number}" for number, node in enumerate(nodes) if node is not other))


def assert_calm(nodes: Sequence[EventLog]) -> None:
    """Check that no node was lost, and that the events are consistent."""
    assert [node.exits() for node in nodes] == [[] for _ in nodes]
    assert [node.contradictions() for node in nodes] == [[] for _ in nodes]


async def test_nodes_killed_at_once_on_several_hosts_are_gone(lan: LanFactory, crowd: Crowd) -> None:
    hosts = lan(3).hosts
    nodes = await crowd([*hosts, *hosts])
    for node in nodes[1:5]:
        node.node.driver.program.kill()
    await all_met(nodes[0], nodes[5])
    for survivor in (nodes[0], nodes[5]):
        assert sorted(survivor.exits()) == ["n1", "n2", "n3", "n4"]
        assert {event["reason"] for event in survivor.events("Exited")} == {"link lost"}
        assert survivor.contradictions() == []


async def test_the_only_interface_may_be_replaced_by_one_with_another_name(
    lan: LanFactory, crowd: Crowd
) -> None:
    hosts = lan(3).hosts
    nodes = await crowd(hosts)
    hosts[1].replace_interface("eth0", "wlan3", "10.77.0.55/24")
    await talk(nodes, "by the new one")
    assert_calm(nodes)


async def test_an_address_may_change_twice(lan: LanFactory, crowd: Crowd) -> None:
    """Only the simulator exchanges addresses: if that takes seconds, the new owner's refusal causes an exit."""
    hosts = lan(3).hosts
    nodes = await crowd(hosts)
    hosts[1].change_address("10.77.0.99/24")
    await asyncio.sleep(0.5)
    hosts[1].change_address("10.77.0.98/24")
    await talk(nodes, "moved twice")
    assert_calm(nodes)
