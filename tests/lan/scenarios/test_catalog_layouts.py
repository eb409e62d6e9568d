"""A client reaches every address that the catalog gives it, and gets every healthy server that it can reach.

Each layout has a machine with a server on all addresses, and one more server for each single address. After every step,
the answers of a client's agent and of a new `covey find` are compared with real connections.
"""

import asyncio
import json
import socket
from contextlib import ExitStack, suppress

import dns.message
import pytest

from tests.lan.tunnel import add_tunnel
from tests.tools.cli import covey_command
from tests.waiting import until

pytestmark = [pytest.mark.lan, pytest.mark.slow]
FIREWALL = """nft 'table inet wall { chain own { type filter hook input priority 0; policy drop;
    ct state established,related accept; iif lo accept; tcp dport 7000-7099 accept; }; }'"""


class Layout:
    """The hosts of a test. A layout sets them up, and then yields once for each state that is checked."""

    def __init__(self, lan, stack):
        self.lan, self.stack = lan, stack
        self.ports, self.options = {}, []
        self.name = "server"

    def hosts(self, *others):
        self.server, self.client, *rest = self.lan(["server", "client", *others]).hosts
        return self.server, self.client, *rest

    def serve(self, *addresses, on=None):
        """Listen on a new port for each address, which the machine need not have yet."""
        for address in addresses:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            sock = self.stack.enter_context((on or self.server).socket(family))
            sock.setsockopt(socket.SOL_IP, 15, 1)  # IP_FREEBIND
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind((address, port := 7000 + len(self.ports)))
            sock.listen(4096)
            self.ports[f"p{port}"] = port

    async def seed(self, host):
        await host.start(covey_command("agent", "--gossip-bind", "tcp://*:5670"))


def only_ipv6(host, address=""):
    host.shell(
        "ip -4 addr flush dev eth0" + (f"; ip addr add {address}/64 dev eth0 nodad" if address else "")
    )


def route_through(router, *hosts):
    """Give each host a network of its own behind a router."""
    router.shell("echo 1 >/proc/sys/net/ipv4/ip_forward")
    for number, host in enumerate(hosts, 1):
        router.add_interface(f"lan{number}", f"10.{number}.0.1/24", network=f"br{number}")
        host.remove_interface("eth0")
        host.add_interface("eth0", f"10.{number}.0.5/24", network=f"br{number}")
        host.shell(f"ip route replace default via 10.{number}.0.1")


async def two_networks(layout):
    """The default route of both machines is a private uplink with the same address, as under Vagrant."""
    server, client = layout.hosts()
    for host, network in ((server, "br1"), (client, "br2")):
        host.add_interface("uplink", "10.0.2.15/24", network=network)
        host.shell("ip route replace default dev uplink")
    server.add_interface("storage", "10.9.0.2/24", network="br3")
    layout.serve("0.0.0.0", server.address, "10.0.2.15", "10.9.0.2", "127.0.0.1")
    yield [server.address]


async def an_outage_of_one_of_two_shared_networks(layout):
    server, client = layout.hosts()
    for number, host in enumerate((server, client), 1):
        host.add_interface("eth1", f"10.9.0.{number}/24", network="br1")
    layout.serve("0.0.0.0", server.address, "10.9.0.1")
    yield [server.address, "10.9.0.1"]
    server.cut()
    yield ["10.9.0.1"]
    server.heal()
    yield [server.address, "10.9.0.1"]


async def cable_and_wifi(layout):
    server, _ = layout.hosts()
    server.add_interface("wlan0", "10.77.0.50/24")
    server.shell("echo 1 >/proc/sys/net/ipv4/conf/all/ignore_routes_with_linkdown")
    layout.serve("0.0.0.0", server.address, "10.77.0.50")
    yield [server.address, "10.77.0.50"]
    server.shell("ip link set eth0 down")
    yield ["10.77.0.50"]


async def container_bridges(layout):
    server, client = layout.hosts()
    for host in (server, client):
        host.shell(
            "ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0\n"
            "ip link add veth1 master docker0 up type veth peer name veth2; ip link set veth2 up"
        )
    layout.serve("0.0.0.0", server.address, "172.17.0.1")
    yield [server.address]


async def dual_stack(layout):
    server, client = layout.hosts()
    for number, host in enumerate((server, client), 1):
        host.shell(f"ip addr add fd00::{number}/64 dev eth0 nodad")
    layout.serve("0.0.0.0", "::", "fd00::1")
    yield [server.address, "fd00::1"]
    client.shell("ip addr del fd00::2/64 dev eth0")
    yield [server.address]


async def an_ipv6_client_of_a_dual_stack_server(layout):
    server, client = layout.hosts()
    server.shell("ip addr add fd00::1/64 dev eth0 nodad")
    only_ipv6(client, "fd00::2")
    await layout.seed(client)
    layout.options = ["--seed", "[fd00::2]"]
    layout.serve("0.0.0.0", "::")
    yield ["fd00::1"]


async def a_container_on_the_bridge_of_the_server(layout):
    server, client = layout.hosts()
    client.remove_interface("eth0")
    server.shell(
        "ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 brd + dev docker0\n"
        f"ip link add veth1 master docker0 up type veth peer name eth0 netns {client.holder.pid}"
    )
    client.shell(
        "ip addr add 172.17.0.2/16 brd + dev eth0; ip link set eth0 up; ip route add default via 172.17.0.1"
    )
    layout.serve("0.0.0.0", server.address, "172.17.0.1")
    yield [server.address, "172.17.0.1"]


async def ipv6_only_with_a_late_address_and_name(layout):
    server, client = layout.hosts()
    only_ipv6(server)
    only_ipv6(client, "fd00::9")
    layout.serve("::", "0.0.0.0", "fd00::1")
    yield []
    server.shell("ip addr add fd00::1/64 dev eth0 nodad; echo kitchen >/proc/sys/kernel/hostname")
    layout.name = "kitchen"
    yield ["fd00::1"]
    server.shell("ip addr add fd00::2/64 dev eth0 nodad; ip addr del fd00::1/64 dev eth0")
    yield ["fd00::2"]


async def a_firewall_with_a_seed_and_a_new_address(layout):
    server, client, seed = layout.hosts("seed")
    route_through(seed, server, client)
    server.shell(FIREWALL)
    await layout.seed(seed)
    layout.options = ["--seed", seed.address]
    layout.serve("0.0.0.0", "10.1.0.5")
    yield ["10.1.0.5"]
    server.change_address("10.1.0.77/24")
    server.shell("ip route replace default via 10.1.0.1")
    yield ["10.1.0.77"]


async def a_vpn_between_homes_with_the_same_network(layout):
    """In the client's home, a third machine has the address of the server."""
    server, client, other = layout.hosts("other")
    for host in (server, client, other):
        host.remove_interface("eth0")
        home = "br1" if host is server else "br2"
        host.add_interface("eth0", f"192.168.1.{2 if host is client else 1}/24", network=home)
    add_tunnel("wg0", {server: "10.8.0.1/24", client: "10.8.0.2/24"})
    await other.start(covey_command("agent", "--mesh", "other"))
    await layout.seed(client)
    layout.options = ["--seed", "10.8.0.2"]
    layout.serve("0.0.0.0", "192.168.1.1", "10.8.0.1")
    yield ["10.8.0.1"]


async def connects(host, address, port):
    with host.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        sock.setblocking(False)
        try:
            await asyncio.wait_for(asyncio.get_running_loop().sock_connect(sock, (address, port)), 5)
        except OSError:
            return False
    return True


async def resolve(host, name):
    """Return the A and AAAA records of a name."""
    found = set()
    for kind in ("A", "AAAA"):
        with host.socket(kind=socket.SOCK_DGRAM) as sock, suppress(OSError):
            sock.setblocking(False)
            sock.connect(("127.0.0.1", 8653))
            sock.send(dns.message.make_query(f"{name}.covey.internal", kind).to_wire())
            reply = await asyncio.wait_for(asyncio.get_running_loop().sock_recv(sock, 512), 5)
            found |= {str(record) for records in dns.message.from_wire(reply).answer for record in records}
    return found


def is_right(given, working):
    """Whether the addresses are one working address of each family that has any."""
    return given <= working and sorted(":" in host for host in given) == sorted(
        {":" in host for host in working}
    )


@pytest.mark.parametrize(
    "steps",
    [
        two_networks,
        an_outage_of_one_of_two_shared_networks,
        cable_and_wifi,
        container_bridges,
        a_container_on_the_bridge_of_the_server,
        dual_stack,
        an_ipv6_client_of_a_dual_stack_server,
        ipv6_only_with_a_late_address_and_name,
        a_firewall_with_a_seed_and_a_new_address,
        a_vpn_between_homes_with_the_same_network,
    ],
)
async def test_clients_get_exactly_the_servers_that_they_reach(lan, steps):
    with ExitStack() as stack:
        layout, is_started = Layout(lan, stack), False
        async for reachable in steps(layout):
            if not is_started:
                offers = [f"--offer={name}={port}" for name, port in layout.ports.items()]
                await layout.server.start(covey_command("agent", *offers, *layout.options))
                await layout.client.start(covey_command("agent", "--dns", "8653", *layout.options))
                is_started = True
            await check(layout, reachable)


async def check(layout, reachable):
    """Compare the answers with connections to the addresses that lead from the client to the server's machine."""
    client, working, wrong = layout.client, {}, {}

    async def has_right_records():
        for name, port in layout.ports.items():
            working[name] = {host for host in reachable if await connects(client, host, port)}
        expected = working | {layout.name: set(reachable)}
        records = {name: await resolve(client, name) for name in expected}
        wrong.clear()
        wrong.update({name: found for name, found in records.items() if not is_right(found, expected[name])})
        return not wrong and all(any(host in hosts for hosts in working.values()) for host in reachable)

    async def finds_the_same():
        done = await client.run(
            covey_command("find", "--offers", "--all", "--json", *layout.options), check=False
        )
        wrong["find"] = found = {entry["name"]: entry for entry in map(json.loads, done.output.splitlines())}
        return found.keys() == working.keys() and all(
            entry["address"] in working[name]
            if entry["state"] == "up"
            else entry["reason"] and not working[name]
            for name, entry in found.items()
        )

    try:
        await until(has_right_records, interval=0.5)
        await until(finds_the_same, interval=0.5)
    except AssertionError, TimeoutError:
        pytest.fail(f"with {reachable}, these work: {working}; but the catalog says {wrong}")
