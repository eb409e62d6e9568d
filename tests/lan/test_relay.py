"""Members that cannot connect to each other talk through a seed that both reach."""

from __future__ import annotations

import asyncio
import signal
import sys

import pytest

from tests.lan.behind_nat import isolated_clients, only_port, two_sites
from tests.mesh.conftest import remote
from tests.waiting import until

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
    await talk(neighbours)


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
        network.switch.run(f"bridge link set dev {host.links['eth0'].port} isolated off")
    await talk(nodes)
    wired.cut()
    first, second = nodes[1:]
    await first.wait_event("Exited", name="seed")
    await first.ask("whisper", uuid=second.uuid, frames=["direct"])
    await second.wait_event("Whisper", uuid=first.uuid, frames=["direct"])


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


@pytest.mark.parametrize("layout", [two_sites, isolated_clients, lambda lan: only_port(lan, 5670)])
@pytest.mark.parametrize("fault", ["killed", "vanished"])
async def test_a_seed_reports_a_failure_to_members_that_have_no_connection(remote, lan, layout, fault):
    server, *others = layout(lan)
    _, observer, victim = await meet(remote, server, others)
    if fault == "killed":
        victim.driver.program.kill()
    else:
        others[1].cut()
    exited = await observer.wait_event("Exited", name="m1")
    assert fault == "vanished" or exited["reason"] == "link lost"


async def test_a_second_seed_takes_over_the_members_of_one_that_has_failed(remote, lan, options):
    server, laptop, robot = two_sites(lan, others=("spare",))
    hosts = {"seed": server, "spare": server._lan["spare"]}
    seeds = f"seeds={server.address},{hosts['spare'].address}"
    nodes = {name: await remote(name, host, *options, seeds) for name, host in hosts.items()}
    observer, victim = [
        await remote(name, host, *options, seeds) for name, host in (("m0", laptop), ("m1", robot))
    ]
    await observer.wait_alive("seed", "spare", "m1")
    await victim.wait_alive("seed", "spare", "m0")
    (used,) = [peer["relay"] for peer in await observer.ask("peers") if peer["relay"]]
    nodes.pop(used).driver.program.kill()
    await victim.wait_event("Exited", name=used)
    await victim.ask("join", group="arm")
    await observer.wait_event("Joined", name="m1")
    robot.cut()
    await observer.wait_event("Exited", name="m1")
    await observer.wait_alive(*nodes)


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


async def test_members_stop_using_the_seed_when_a_router_lets_them_through(remote, lan, options):
    server, one, other = hosts = lan(["server", "one", "other"]).hosts
    for host in hosts:
        host.shell(
            "nft 'table ip quiet { chain own { type filter hook input priority 0; udp dport 5670 drop; }; }'"
        )
    routes = [(one, f"blackhole {other.address}"), (other, f"blackhole {one.address}")]
    for host, route in routes:
        host.shell(f"ip route add {route}")
    seed, first, second = await meet(remote, server, [one, other], options)
    assert [peer["relay"] for peer in await first.ask("peers") if peer["name"] == "m1"] == ["seed"]
    for host, route in routes:
        host.shell(f"ip route delete {route}")

    async def are_direct():
        return not any(peer["relay"] for peer in await first.ask("peers") + await second.ask("peers"))

    await until(are_direct, interval=0.1)
    seed.driver.program.kill()
    await talk([first, second])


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


async def test_a_stopped_seed_is_kept_although_only_its_seed_port_is_open(remote, lan):
    server, member, _ = only_port(lan, 5670)
    seed, observer = await meet(remote, server, [member])
    seed.driver.program.send_signal(signal.SIGSTOP)
    await observer.wait_event("Evasive", name="seed")
    await asyncio.sleep(3.0)  # Three probes would have failed by now.
    assert [peer["name"] for peer in await observer.ask("peers")] == ["seed"]
    seed.driver.program.send_signal(signal.SIGCONT)
    await observer.wait_alive("seed")


async def test_members_monitor_each_other_if_their_seed_belongs_to_another_mesh(remote, lan):
    server, *hosts = two_sites(lan)
    await remote("seed", server, "mesh=other", f"gossip_bind={SEED}")
    observer, victim = [await remote(host.name, host, f"seeds={server.address}") for host in hosts]
    await observer.wait_alive("robot")
    assert len(connections(hosts[0])) > 1
    victim.driver.program.kill()
    await observer.wait_event("Exited", name="robot")


async def test_a_router_and_a_member_behind_it_may_use_the_same_ports(remote, lan, options):
    server, laptop, _ = two_sites(lan)
    ports = "ports=26700-26701"
    seed, router = await meet(remote, server, [server._lan["gate1"]], options, [ports])
    inner = await remote("inner", laptop, *options, f"seeds={server.address}", ports)
    assert (await seed.driver.events.get())["event"] == "Entered"
    await inner.wait_alive("seed", "m0")
    await router.wait_alive("seed", "inner")
    await talk([seed, router, inner])
