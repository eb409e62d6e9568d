"""Members that cannot connect to each other talk through a seed that both reach."""

from __future__ import annotations

import asyncio
import signal

import pytest

from tests.lan.behind_nat import isolated_clients, only_port, two_sites
from tests.mesh.conftest import remote

__all__ = ["remote"]

pytestmark = pytest.mark.lan

SEED = "tcp://*:5670"


async def meet(remote, server, others, options=(), more=()):
    """Start a member on each host, the first as the seed of the others, and wait until all know each other."""
    nodes = [await remote("seed", server, *options, f"gossip_bind={SEED}", *more)]
    for number, host in enumerate(others):
        nodes.append(await remote(f"m{number}", host, *options, f"seeds={server.address}", *more))
    for node in nodes:
        for _ in others:
            await node.wait_event("Entered")
    return nodes


async def talk(nodes):
    """Exchange whispers and published messages in both directions between all pairs."""
    for sender in nodes:
        for receiver in nodes:
            if sender is not receiver:
                await sender.ask("whisper", uuid=receiver.uuid, frames=[f"from {sender.uuid}"])
                await receiver.wait_event("Whisper", uuid=sender.uuid)
    for node in nodes:
        await node.ask("subscribe", topic="t/")
    for sender in nodes:
        await sender.ask("wait_subscribed", topic="t/x", count=len(nodes) - 1)
        await sender.ask("publish", topic="t/x", data=sender.uuid)
        for receiver in nodes:
            if receiver is not sender:
                await receiver.wait_event("message", data=sender.uuid)


@pytest.mark.parametrize("layout", [two_sites, isolated_clients, lambda lan: only_port(lan, 5670)])
async def test_members_that_cannot_connect_talk_through_a_seed(remote, lan, options, layout):
    server, *others = layout(lan)
    seed, *others = await meet(remote, server, others, options)
    await talk([seed, *others])
    assert (await seed.ask("statistics"))["relayed"] > 0


async def test_relaying_can_be_forbidden(remote, lan):
    server, *others = two_sites(lan)
    nodes = [await remote("seed", server, f"gossip_bind={SEED}")]
    for number, host in enumerate(others):
        nodes.append(await remote(f"m{number}", host, f"seeds={server.address}", "relay=no"))
    for node in nodes[1:]:
        await node.wait_event("Entered", name="seed")
    assert [peer["name"] for peer in await nodes[1].ask("peers")] == ["seed"]


async def test_a_direct_connection_is_used_as_soon_as_it_works(remote, lan, options):
    wired, *others = isolated_clients(lan)
    nodes = await meet(remote, wired, others, options)
    network = wired._lan
    for host in others:
        network.yard.run(f"bridge link set dev {host.links['eth0'].port} isolated off")
    await talk(nodes)
    wired.cut()
    first, second = nodes[1:]
    await first.wait_event("Exited", name="seed")
    await first.ask("whisper", uuid=second.uuid, frames=["direct"])
    await second.wait_event("Whisper", uuid=first.uuid, frames=["direct"])


async def test_members_meet_again_after_an_outage_that_ends_without_udp(remote, lan):
    server, _, robot = two_sites(lan, others=("office",))
    _, *members = await meet(remote, server, [server._lan["office"], robot])
    robot.cut()
    await members[1].wait_event("Exited", name="m0")
    await members[0].wait_event("Exited", name="m1")
    server._lan["gate2"].shell("nft insert rule ip wall pass ip protocol udp drop")
    robot.heal()
    await members[1].wait_event("Entered", name="m0")
    await members[0].wait_event("Entered", name="m1")
    await talk(members)


async def test_a_stopped_member_behind_nat_is_kept_and_a_vanished_one_is_removed(remote, lan):
    server, laptop, robot = two_sites(lan)
    *observers, victim = await meet(remote, server, [laptop, robot])
    victim.driver.program.send_signal(signal.SIGSTOP)
    for node in observers:
        await node.wait_event("Evasive", name="m1")
    await asyncio.sleep(3.0)  # Three probes would have failed by now.
    for node in observers:
        assert "m1" in [peer["name"] for peer in await node.ask("peers")]
    victim.driver.program.send_signal(signal.SIGCONT)
    await observers[0].wait_alive("m0", "m1")
    await observers[1].wait_alive("seed", "m1")
    robot.cut()
    for node in observers:
        await node.wait_event("Exited", name="m1")
