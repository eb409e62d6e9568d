"""Wherever two nodes can meet by beacons or mDNS, a plain code pairs their machines."""

import sys

import pytest

import covey
from tests.waiting import until

pytestmark = pytest.mark.lan

COVEY = [sys.executable, "-u", "-m", "covey"]
FIREWALL = """nft add table inet own
nft 'add chain inet own input { type filter hook input priority 0; policy drop; }'
nft add rule inet own input iif lo accept
nft add rule inet own input ct state established,related accept
nft add rule inet own input meta l4proto ipv6-icmp accept
nft add rule inet own input ip daddr 224.0.0.251 udp dport 5353 accept
"""
"""Like ufw's default rules, it lets in only mDNS."""


def as_host_of_guest(host, guest):
    """Leave only a guests' bridge between the two, and give the host a LAN of its own."""
    host.add_interface("eth1", "10.78.0.1/24", network="br1")
    host.shell(
        f"""ip addr flush dev eth0
        ip link add docker0 type bridge
        ip link set eth0 master docker0
        ip addr add {host.network_address} brd + dev docker0
        ip link set docker0 up
        ip route replace default via 10.78.0.254"""
    )


def with_only_broadcast(host, _):
    host.drop(100, match="ip daddr 224.0.0.0/4")
    host.drop(100, match="ether type ip6")


def with_only_ipv6_beacons(host, _):
    host.shell("ip -4 addr flush dev eth0")
    host.drop(100, match="udp dport 5353")


def with_beacons_in_one_direction(host, _):
    host.drop(100, match="udp dport 5353")
    host.drop(100, match="udp dport 5670", direction="sent")


def with_firewall(host, _):
    host.shell(FIREWALL)


def with_only_mdns_while_dormant(host, _):
    host.drop(100, match="udp dport 5670")
    host.shell("ip link set eth0 down; ip link set eth0 mode dormant; ip link set eth0 up")


@pytest.fixture
def home(tmp_path):
    """Return the environment of a host's account."""
    return lambda host: {"XDG_CONFIG_HOME": str(tmp_path / host.name)}


async def invite(host, home, *options):
    invitation = await host.start([*COVEY, "invite", "--json", *options], env=home(host))
    return invitation, (await invitation.read_json())["codes"][0]


async def pair(inviter, joiner, home):
    invitation, code = await invite(inviter, home)
    await joiner.run([*COVEY, "join", code], env=home(joiner))
    await invitation.wait()


def secret_of(host, tmp_path):
    return (tmp_path / host.name / "covey" / "covey" / "secret").read_text()


@pytest.mark.parametrize(
    ("arrange", "inviter"),
    [
        (as_host_of_guest, "first"),
        (as_host_of_guest, "second"),
        (with_only_broadcast, "first"),
        (with_only_ipv6_beacons, "first"),
        (with_only_ipv6_beacons, "second"),
        (with_beacons_in_one_direction, "first"),
        (with_firewall, "first"),
        (with_only_mdns_while_dormant, "first"),
    ],
)
async def test_the_plain_code_pairs_two_machines(lan, home, tmp_path, arrange, inviter):
    first, second = lan(["first", "second"]).hosts
    arrange(first, second)
    await (pair(first, second, home) if inviter == "first" else pair(second, first, home))
    assert secret_of(first, tmp_path) == secret_of(second, tmp_path)


@pytest.mark.promise("invitations")
async def test_a_waiting_invitation_sends_the_secret_that_its_machine_has_by_then(lan, home, tmp_path):
    kitchen, cellar, attic = lan(["kitchen", "cellar", "attic"]).hosts
    _, code = await invite(cellar, home)
    await pair(kitchen, cellar, home)
    await attic.run([*COVEY, "join", code], env=home(attic))
    assert secret_of(attic, tmp_path) == secret_of(kitchen, tmp_path)


async def test_an_invitation_shows_how_to_add_a_seed_that_is_no_member(lan, tmp_path):
    kitchen, server = lan(["kitchen", "server"]).hosts
    ours = {"XDG_CONFIG_HOME": str(tmp_path / "kitchen")}
    theirs = {"XDG_CONFIG_HOME": str(tmp_path / ".config")}
    invitation = await kitchen.start([*COVEY, "invite", "--new", "--seed", server.address], env=ours)
    await invitation.read_until("covey join")
    command = invitation.errors().split("restart it: ")[1].splitlines()[0]
    kitchen.shell(f'ssh() {{ cd {tmp_path} && sh -c "$2"; }}\n{command}')
    seed = await server.start([*COVEY, "agent", "--gossip-bind", "tcp://*:5670"], env=theirs)
    await seed.read_until("started")
    invitation = await kitchen.start([*COVEY, "invite", "--json", "--seed", server.address], env=ours)
    assert (await invitation.read_json())["codes"][-1].endswith(f"@{server.address}")


async def test_unpaired_programs_advise_pairing_with_ipv6_alone(lan, home):
    hosts = lan(2).hosts
    for host in hosts:
        host.shell("ip -4 addr flush dev eth0")
    agents = [await host.start([*COVEY, "agent"], env=home(host)) for host in hosts]
    await until(lambda: all("covey invite" in agent.errors() for agent in agents))


THERMOMETER = """
import sys
import covey.blocking as covey

with covey.Node("thermometer") as node:
    node.publish("temp/kitchen", 21.5)
print("looked by mDNS:", "zeroconf" in sys.modules)
"""


@pytest.mark.parametrize(
    ("walled", "has_agent"), [("sensor", False), ("display", False), ("sensor", True), ("display", True)]
)
async def test_a_short_publisher_delivers_through_one_firewall(lan, home, tmp_path, walled, has_agent):
    network = lan(["sensor", "display"])
    sensor, display = network.hosts
    network[walled].shell(FIREWALL)
    secret = covey.Secret.generate()
    for host in network.hosts:
        folder = tmp_path / host.name / "covey" / "covey"
        folder.mkdir(parents=True)
        secret.save(folder / "secret")
    subscriber = await display.start([*COVEY, "sub", "temp/"], env=home(display))
    if has_agent:
        agent = await sensor.start([*COVEY, "agent"], env=home(sensor))
        await agent.read_until(f"tcp://{display.address}:")
    else:
        await until(lambda: ":5353 " in display.shell("ss -uln"))
    await sensor.run([sys.executable, "-c", THERMOMETER], env=home(sensor))
    await subscriber.read_until("21.5")


@pytest.mark.parametrize("variables", [{}, {"COVEY_TRUST": "open"}], ids=["unpaired", "open"])
async def test_a_short_publisher_that_is_not_paired_does_not_look_by_mdns(lan, home, variables):
    (host,) = lan(1).hosts
    done = await host.run([sys.executable, "-B", "-c", THERMOMETER], env=home(host) | variables)
    assert done.output == "looked by mDNS: False\n"
