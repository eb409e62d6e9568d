"""Members on separate LANs know each other even without a connection."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from covey.security.secret import Secret
from tests.conftest import LanFactory
from tests.discovery.etcd_server import EtcdServer
from tests.lan import Host
from tests.lan.reachability import talk, until_at
from tests.lan.routed import connections_to, pods, two_lans
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.key_helpers import CertificateAuthority, Pins
from tests.mesh.remote import RemoteNode
from tests.waiting import until

__all__ = ["remote"]

pytestmark = pytest.mark.lan

RIGHT = "10.78.0.2"


@pytest.fixture
def security_mode() -> str:
    return "secret"


@pytest.fixture(params=["open", "secret", "pinned", "authority"])
def trust(request: pytest.FixtureRequest, tmp_path: Path) -> dict[str, list[str]]:
    """Options of the nodes a, b, c and d."""
    names = "abcd"
    match request.param:
        case "secret":
            Secret.generate().save(tmp_path / "secret")
            return {name: ["mesh=lab", f"secret={tmp_path / 'secret'}"] for name in names}
        case "pinned":
            pins = Pins(tmp_path)
            for name in names:
                pins.member(name)
            return {name: ["mesh=lab", f"pinned={pins.pinned},{pins.keys / name}"] for name in names}
        case "authority":
            ca = CertificateAuthority(tmp_path)
            for name in names:
                ca.member(name)
            return {name: [f"authority={tmp_path / name}"] for name in names}
    return {name: ["mesh=lab", "trust=open"] for name in names}


@pytest.fixture
async def lans(lan: LanFactory, tmp_path: Path) -> AsyncIterator[tuple[Host, Host, Host, str]]:
    """A host on each LAN, the router between them, and the address of its etcd."""
    left, router, right = two_lans(lan)
    async with EtcdServer(tmp_path, host=router) as server:
        yield left, router, right, f"etcd={server.url}"


@pytest.mark.interop
async def test_two_lans_with_an_etcd_are_a_mesh_without_connections(
    remote: RemoteFactory, lans: tuple[Host, Host, Host, str], trust: dict[str, list[str]]
) -> None:
    left, _, right, etcd = lans
    a, b = [await remote(name, left, *trust[name], etcd) for name in "ab"]
    c, d = [await remote(name, right, *trust[name], etcd) for name in "cd"]
    for node in (a, b, c, d):
        for _ in range(3):
            await node.wait_event("Entered")
    await c.ask("join", group="g")
    for node in (a, b):
        await node.wait_event("Joined", name="c")
    # A probe of a new peer's port may still be open.
    await until(lambda: connections_to(RIGHT, left) == connections_to(left.address, right) == 0, interval=0.1)
    await a.ask("shout", group="g", frames=["to c"])
    assert (await c.wait_event("Shout"))["frames"] == ["to c"]
    await until_connected(left)
    d.driver.program.kill()
    for node in (a, b, c):
        gone = await node.wait_event("Exited")
        assert (gone["name"], gone["reason"]) == ("d", "link lost")
    b.driver.program.terminate()
    for node in (a, c):
        gone = await node.wait_event("Exited")
        assert (gone["name"], gone["reason"]) == ("b", "goodbye")


@pytest.mark.interop
async def test_a_partition_between_the_lans_is_detected_and_heals(
    remote: RemoteFactory, lans: tuple[Host, Host, Host, str]
) -> None:
    left, router, right, etcd = lans
    a, b = await remote("a", left, "mesh=lab", etcd), await remote("b", right, "mesh=lab", etcd)
    for node in (a, b):
        await node.wait_event("Entered")
    router.cut(interface="eth1")
    for node in (a, b):
        assert (await node.wait_event("Exited"))["reason"] == "expired"
    router.heal(interface="eth1")
    for node in (a, b):
        await node.wait_event("Entered")
    await until(lambda: connections_to(RIGHT, left) == 0, interval=0.1)  # A probe may still be open.


@pytest.mark.interop
async def test_a_member_that_moves_to_another_address_is_followed(
    remote: RemoteFactory, lans: tuple[Host, Host, Host, str]
) -> None:
    left, _, right, etcd = lans
    a, b = await remote("a", left, "mesh=lab", etcd), await remote("b", right, "mesh=lab", etcd)
    await meet(a, b)
    right.change_address("10.78.0.9/24")
    right.shell("ip route replace default via 10.78.0.1")
    await until_at(a, "10.78.0.9")
    await talk(a, b, "moved")


async def meet(a: RemoteNode, b: RemoteNode) -> None:
    for node in (a, b):
        await node.wait_event("Entered")


async def until_connected(left: Host) -> None:
    """Wait until a node here and one on the other LAN are connected in both directions.

    The reverse connection may open after the first message.
    """
    await until(lambda: connections_to(RIGHT, left) == 2, interval=0.05)


async def liveness(*nodes: RemoteNode) -> set[str]:
    return {peer["liveness"] for node in nodes for peer in await node.ask("peers")}


@pytest.mark.interop
async def test_where_a_firewall_drops_datagrams_members_connect_and_stay_connected(
    remote: RemoteFactory, lans: tuple[Host, Host, Host, str]
) -> None:
    """From the start or later, in one direction or both."""
    left, router, right, etcd = lans
    router.drop(100, match="ip protocol udp", direction="sent", interface="eth1")
    a, b = await remote("a", left, "mesh=lab", etcd), await remote("b", right, "mesh=lab", etcd)
    await meet(a, b)
    await until_connected(left)
    router.heal(interface="eth1")
    c, d = await remote("c", left, "mesh=lab", etcd), await remote("d", right, "mesh=lab", etcd)
    for node, other in ((a, "d"), (b, "c"), (c, "d"), (d, "c")):
        await node.wait_event("Entered", name=other)
    router.drop(100, match="ip protocol udp", interface="eth1")

    async def are_alive_and_connected() -> bool:
        return await liveness(a, b, c, d) == {"alive"} and connections_to(RIGHT, left) >= 8

    await until(are_alive_and_connected, interval=0.1)
    for node in (a, b, c, d):
        events = [node.driver.events.get_nowait() for _ in range(node.driver.events.qsize())]
        assert "Exited" not in {event["event"] for event in events}


@pytest.mark.parametrize(("ipv6", "pinned"), [(False, ()), (True, ()), (False, ("interface=eth0",))])
async def test_pods_meet_by_the_name_of_their_service(
    remote: RemoteFactory, lan: LanFactory, ipv6: bool, pinned: tuple[str, ...]
) -> None:
    """Each finds its own address among those of the name, and no interface can broadcast."""
    hosts = pods(lan, 3, "members", ipv6=ipv6)
    if pinned:
        for host in hosts:
            host.shell("ip link set eth0 multicast off")  # as WireGuard's interfaces
    nodes = [await remote(host.name, host, "seeds=members", *pinned) for host in hosts]
    for node in nodes:
        for _ in range(2):
            await node.wait_event("Entered")
    if not ipv6:
        established = "ss -Htn state established '( sport != :5670 and dport != :5670 )' | wc -l"
        # A probe of a new peer's port may still be open.
        await until(lambda: [int(host.shell(established)) for host in hosts] == [0, 0, 0], interval=0.1)


async def test_one_seed_makes_two_lans_one_mesh_without_connections(
    remote: RemoteFactory, lan: LanFactory
) -> None:
    """Only one member on each LAN is configured with the seed."""
    left, _, right = two_lans(lan)
    a = await remote("a", left, "mesh=lab", "gossip_bind=tcp://*:5670")
    b = await remote("b", left, "mesh=lab")
    c = await remote("c", right, "mesh=lab", f"seeds={left.address}")
    d = await remote("d", right, "mesh=lab")
    for node in (a, b, c, d):
        for _ in range(3):
            await node.wait_event("Entered")
    # Only the connection to the seed outlasts the probes.
    await until(lambda: connections_to(RIGHT, left) == 1, interval=0.1)
    await b.ask("whisper", uuid=d.uuid, frames=["hello"])
    assert (await d.wait_event("Whisper"))["name"] == "b"
