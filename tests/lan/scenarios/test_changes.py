"""Addresses and interfaces that change under running nodes."""

import asyncio

import pytest

from tests.conftest import LanFactory
from tests.lan.reachability import talk, until_at
from tests.lan.tunnel import add_tunnel
from tests.mesh.conftest import RemoteFactory, remote

__all__ = ["remote"]

pytestmark = pytest.mark.lan


@pytest.fixture
def security_mode() -> str:
    return "secret"


async def test_a_new_address_is_followed(remote: RemoteFactory, lan: LanFactory, options: list[str]) -> None:
    hosts = lan(hosts=2).hosts
    a = await remote("a", hosts[0], *options)
    b = await remote("b", hosts[1], *options)
    await a.wait_event("Entered", name="b")
    await b.wait_event("Entered", name="a")
    hosts[1].change_address("10.77.0.99/24")
    await until_at(a, "10.77.0.99")
    await talk(a, b, "moved")


async def test_a_node_that_is_pinned_to_an_interface_is_reached_at_its_new_address(
    remote: RemoteFactory, lan: LanFactory, options: list[str]
) -> None:
    hosts = lan(hosts=2).hosts
    a = await remote("a", hosts[0], *options)
    b = await remote("b", hosts[1], *options, "interface=eth0")
    await a.wait_event("Entered", name="b")
    await b.wait_event("Entered", name="a")
    await talk(a, b, "before")
    hosts[1].change_address("10.77.0.99/24")
    await until_at(a, "10.77.0.99")
    await talk(a, b, "moved")


async def test_an_address_change_loses_no_messages_and_no_peers(
    remote: RemoteFactory, lan: LanFactory, options: list[str]
) -> None:
    hosts = lan(hosts=2).hosts
    # A node that stalls as it moves cannot be probed at its old address. The simulator tries the default timeouts.
    a = await remote("a", hosts[0], *options, "expired=60")
    b = await remote("b", hosts[1], *options, "expired=60")
    await a.wait_event("Entered", name="b")
    await b.wait_event("Entered", name="a")
    await talk(a, b, "before")
    await b.ask("subscribe", topic="t")
    await a.ask("wait_subscribed", topic="t", count=1)
    hosts[1].change_address("10.77.0.99/24")
    words = [str(number) for number in range(5)]
    for speaker, listener in ((a, b), (b, a)):
        for word in words:
            await speaker.ask("whisper", uuid=listener.uuid, frames=[word])
    for listener in (a, b):
        heard: list[str] = []
        async with asyncio.timeout(60):
            while len(heard) < len(words):
                event = await listener.driver.events.get()
                assert event["event"] in ("Whisper", "Evasive")
                heard += event.get("frames", [])
        assert heard == words
    published = asyncio.create_task(b.wait_event("message"))
    while not published.done():
        await a.ask("publish", topic="t", data="still here")
        await asyncio.wait([published], timeout=0.2)
    assert published.result()["data"] == "still here"


async def test_a_machine_that_left_the_network_is_heard_through_its_vpn(
    remote: RemoteFactory, lan: LanFactory, options: list[str]
) -> None:
    laptop, robot = lan(["laptop", "robot"]).hosts
    add_tunnel("wg0", {robot: "10.99.0.1/24", laptop: "10.99.0.2/24"})
    a = await remote("a", laptop, *options)
    b = await remote("b", robot, *options)
    await a.wait_event("Entered", name="b")
    await b.wait_event("Entered", name="a")
    await b.ask("subscribe", topic="t")
    await a.ask("wait_subscribed", topic="t", count=1)
    laptop.cut()
    laptop.change_address("192.168.9.2/24")  # its default route now leads nowhere
    laptop.shell(f"ip route add {robot.address} dev wg0 src 10.99.0.2")
    published = asyncio.create_task(b.wait_event("message"))
    while not published.done():
        await a.ask("publish", topic="t", data="from home")
        await asyncio.wait([published], timeout=0.2)
    assert published.result()["data"] == "from home"


async def test_a_second_network_is_joined(remote: RemoteFactory, lan: LanFactory, options: list[str]) -> None:
    hosts = lan(hosts=2).hosts
    hosts[1].remove_interface("eth0")
    hosts[1].add_interface("eth0", "10.79.0.2/24", network="br1")
    a = await remote("a", hosts[0], *options)
    b = await remote("b", hosts[1], *options)
    hosts[0].add_interface("eth1", "10.79.0.1/24", network="br1")
    await a.wait_event("Entered", name="b")
    await b.wait_event("Entered", name="a")
    await talk(a, b, "joined")


async def test_a_removed_interface_leaves_the_other_one(
    remote: RemoteFactory, lan: LanFactory, options: list[str]
) -> None:
    hosts = lan(hosts=2).hosts
    for number, host in enumerate(hosts, 1):
        host.add_interface("eth1", f"10.79.0.{number}/24", network="br1")
    a = await remote("a", hosts[0], *options)
    b = await remote("b", hosts[1], *options)
    await a.wait_event("Entered", name="b")
    await b.wait_event("Entered", name="a")
    hosts[0].remove_interface("eth0")
    hosts[1].remove_interface("eth0")
    await until_at(a, "10.79.0.2")
    await until_at(b, "10.79.0.1")
    await talk(a, b, "still here")


@pytest.mark.parametrize("pinned", [(), ("interface=eth0",)])
async def test_nodes_that_start_before_their_network_meet_when_it_comes_up(
    remote: RemoteFactory, lan: LanFactory, pinned: tuple[str, ...]
) -> None:
    hosts = lan(hosts=2).hosts
    for host in hosts:
        host.shell("ip -4 addr flush dev eth0; ip link set eth0 down")
    nodes = [await remote(host.name, host, *pinned) for host in hosts]
    for host in hosts:
        host.configure("eth0", host.network_address)
    for node in nodes:
        await node.wait_event("Entered")
    await talk(nodes[0], nodes[1], "up")
