"""Nodes that are announced but unreachable are reported with the reason."""

import sys

import pytest

from tests.lan.behind_nat import isolated_clients, no_connections, two_sites
from tests.lan.reachability import talk_in_pairs
from tests.mesh.conftest import remote

__all__ = ["remote"]

pytestmark = pytest.mark.lan


async def test_isolated_clients_learn_of_each_other_and_why_they_do_not_meet(remote, lan):
    wired, *others = isolated_clients(lan)
    nodes = [await remote("seed", wired, "gossip_bind=tcp://*:5670")]
    for number, host in enumerate(others):
        nodes.append(await remote(f"m{number}", host, f"seeds={wired.address}", "relay=no"))
    for node in nodes[1:]:
        await node.wait_event("Entered", name="seed")
    unreached = await nodes[1].ask("unreached")
    while not unreached:
        unreached = await nodes[1].ask("unreached")
    ((place, why),) = unreached.items()
    assert place.startswith(f"tcp://{others[1].address}:")
    assert "client isolation" in why


async def reason_at(node):
    """Wait for the only unreachable node, and return it with the reason."""
    while not (unreached := await node.ask("unreached")):
        pass
    ((place, why),) = unreached.items()
    return place, why


async def test_nodes_reachable_only_by_udp_are_not_peers(remote, lan):
    one, other = no_connections(lan, "one", "other")
    nodes = [await remote("one", one), await remote("other", other)]
    for node, host in zip(nodes, (other, one), strict=True):
        place, why = await reason_at(node)
        assert place.startswith(f"tcp://{host.address}:")
        assert "firewall" in why
        assert await node.ask("peers") == []


async def test_a_node_that_accepts_no_connections_makes_them_itself(remote, lan, options):
    one, other = no_connections(lan, "other")
    nodes = [await remote("one", one, *options), await remote("other", other, *options)]
    for node in nodes:
        await node.wait_event("Entered")
    await talk_in_pairs(nodes)


async def test_the_doctor_says_how_a_seed_sees_this_host(lan):
    server, laptop, _ = two_sites(lan)
    seed = await server.start([sys.executable, "-m", "covey", "agent", "--gossip-bind", "tcp://*:5670"])
    await seed.read_until("started")
    command = [sys.executable, "-m", "covey", "doctor", "--wait", "3", "--seed", server.address]
    found = await laptop.run(command, check=False, timeout=60)
    assert "this host is behind NAT" in found.output, found


@pytest.mark.parametrize("direction", [None, "sent", "received"])
async def test_the_doctor_finds_a_path_to_the_seed_that_drops_full_size_packets(lan, direction):
    server, laptop, _ = two_sites(lan)
    seed = await server.start(
        [sys.executable, "-m", "covey", "agent", "--json", "--gossip-bind", "tcp://*:5670"]
    )
    await seed.readline()
    if direction:
        server.drop(100, match="ip length gt 1300", direction=direction)
    script = (
        "import asyncio, sys, covey.tools.doctor.servers as s; print(asyncio.run(s.check_hubs(sys.argv[1:])))"
    )
    found = await laptop.run([sys.executable, "-c", script, server.address], timeout=60)
    assert ("full-size packets are lost" if direction else "pass to and from") in found.output, found
