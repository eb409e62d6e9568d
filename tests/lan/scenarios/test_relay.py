"""Members that cannot connect to each other talk through a seed that both reach.

What waits for a protocol's timer is in `tests/simulation/scenarios/test_relays.py`.
"""

import asyncio
import signal
import sys

import pytest

from tests.lan.behind_nat import isolated_clients, only_port, two_sites
from tests.lan.reachability import talk_in_pairs
from tests.mesh.conftest import remote
from tests.waiting import TIMEOUT, until

__all__ = ["remote"]

pytestmark = pytest.mark.lan

SEED = "tcp://*:5670"


@pytest.fixture
def security_mode() -> str:
    return "secret"


async def meet(remote, server, others, options=(), more=()):
    """Start a member on each host, the first as the seed of the others, and wait until all know each other."""
    nodes = [await remote("seed", server, *options, f"gossip_bind={SEED}", *more)]
    for number, host in enumerate(others):
        nodes.append(await remote(f"m{number}", host, *options, f"seeds={server.address}", *more))
    for node in nodes:
        for _ in others:
            await node.wait_event("Entered")
    return nodes


@pytest.mark.parametrize("layout", [two_sites, isolated_clients, lambda lan: only_port(lan, 5670)])
async def test_members_that_cannot_connect_talk_through_a_seed(remote, lan, options, layout):
    server, *others = layout(lan)
    seed, *others = await meet(remote, server, others, options)
    await talk_in_pairs([seed, *others])
    assert (await seed.ask("statistics"))["relayed"] > 0


async def test_one_member_with_a_seed_suffices_in_each_lan_behind_nat(remote, lan, options):
    server, laptop, robot = two_sites(lan, others=("desk", "arm"))
    await meet(remote, server, [laptop, robot], options)
    neighbours = []
    for name, network, address in (("desk", "br1", "192.168.1.3/24"), ("arm", "br2", "192.168.1.4/24")):
        host = server._lan[name]
        host.remove_interface("eth0")
        host.add_interface("eth0", address, network=network)
        host.shell("ip route replace default via 192.168.1.1")
        neighbours.append(await remote(name, host, *options))
    for node, other in zip(neighbours, ("arm", "desk"), strict=True):
        await node.wait_alive("seed", "m0", "m1", other)
    await talk_in_pairs(neighbours)


def connections(host):
    """Return the remote ports of a host's established TCP connections."""
    return sorted(
        line.split()[-1].rpartition(":")[2] for line in host.shell("ss -Htn state established").splitlines()
    )


async def test_idle_members_behind_nat_are_connected_only_to_their_seed(remote, lan, options):
    server, laptop, robot = two_sites(lan, others=("office",))
    office = server._lan["office"]
    seed, *members = await meet(remote, server, [laptop, robot, office], options)
    await members[0].ask("join", group="arm")
    for node in (seed, *members[1:]):
        await node.wait_event("Joined", name="m0")

    async def is_idle():
        """Probes connect briefly, and a public peer may be met through the seed first."""
        relays = {peer["name"]: peer["relay"] for peer in await members[0].ask("peers")}
        ports = [connections(host) for host in (laptop, robot, office)]
        return relays == {"seed": "", "m1": "seed", "m2": ""} and ports == [["5670"]] * 3

    await until(is_idle, interval=0.1)
    members[0].driver.program.terminate()
    for node in (seed, *members[1:]):
        await node.wait_event("Exited", name="m0", reason="goodbye")


async def test_a_seed_reports_a_killed_member_to_one_that_has_no_connection(remote, lan):
    server, *others = two_sites(lan)
    _, observer, victim = await meet(remote, server, others)
    victim.driver.program.kill()
    assert (await observer.wait_event("Exited", name="m1"))["reason"] == "link lost"


async def test_a_member_that_leaves_at_once_delivers_its_whisper_through_the_seed(remote, lan, options):
    server, laptop, robot = two_sites(lan)
    _, sender, receiver = await meet(remote, server, [laptop, robot], options)
    await sender.ask("whisper", uuid=receiver.uuid, frames=["last"])
    sender.driver.program.terminate()
    await receiver.wait_event("Whisper", frames=["last"])


async def test_an_interrupted_command_says_goodbye_through_the_seed(remote, lan):
    server, laptop, robot = two_sites(lan)
    _, observer = await meet(remote, server, [robot])
    command = await laptop.start(
        [sys.executable, "-m", "covey", "serve", "echo", "--seed", server.address, "--", "cat"]
    )
    await observer.wait_event("Offered")
    command.send_signal(signal.SIGINT)
    assert (await observer.wait_event("Exited"))["reason"] == "goodbye"


async def test_a_router_and_a_member_behind_it_may_use_the_same_ports(remote, lan, options):
    server, laptop, _ = two_sites(lan)
    ports = "ports=26700-26701"
    seed, router = await meet(remote, server, [server._lan["gate1"]], options, [ports])
    inner = await remote("inner", laptop, *options, f"seeds={server.address}", ports)
    async with asyncio.timeout(TIMEOUT):
        while (event := await seed.driver.events.get())["event"] in ("Evasive", "Recovered"):
            pass  # A busy machine causes these.
    assert (event["event"], event["name"]) == ("Entered", "inner")  # It has not replaced the router's node.
    await inner.wait_alive("seed", "m0")
    await router.wait_alive("seed", "inner")
    await talk_in_pairs([seed, router, inner])
