"""A device on the link is listed, or named with the cause, whatever its IPv4 address is."""

import asyncio
import sys
from contextlib import AsyncExitStack

import pytest

import covey
from covey.mesh.connections.diagnosis import IN_OTHER_SUBNET
from covey.mesh.headers import HEADER_HOST
from covey.tools.catalog.formats import prometheus_targets
from tests.lan.scenarios.test_pairing import FIREWALL
from tests.waiting import until

pytestmark = pytest.mark.lan

DEVICE = """
import socket, sys, covey.blocking as covey
server = socket.create_server(("::", 8080), family=socket.AF_INET6, dualstack_ipv6=True)
only_ipv4 = socket.create_server(("0.0.0.0", 8081))
with covey.Node.from_environment(sys.argv[1]) as node, node.offer("legacy", 8081):
    with node.offer("instrument", 8080, tags={"serial": sys.argv[1]}):
        print("ready", flush=True)
        while True:
            with server.accept()[0] as client:
                client.send(sys.argv[1].encode())
"""
ADDRESSES = {
    "factory": "ip addr add 10.0.0.50/24 brd + dev eth0; ip route add default via 10.0.0.1",
    "automatic": "ip addr add 169.254.7.7/16 brd + scope link dev eth0; ip route add default dev eth0",
    "none": "true",
}
DROP_DATAGRAMS = """
nft add table inet filter
nft add chain inet filter input '{ type filter hook input priority 0; }'
nft add rule inet filter input meta nfproto %s udp sport %s drop
"""


def misaddress(network, addresses):
    for host in network.hosts:
        host.shell("for name in all eth0; do echo 0 > /proc/sys/net/ipv4/conf/$name/rp_filter; done")
    network["desktop"].shell("ip route replace default via 10.77.0.254")
    for name, setup in addresses.items():
        network[name].shell(f"ip -4 addr flush eth0; {setup}")


async def start_device(host, secret, folder):
    secret.save(folder / host.name)
    variables = {"COVEY_SECRET_FILE": str(folder / host.name)}
    device = await host.start([sys.executable, "-c", DEVICE, host.name], env=variables)
    await device.read_until("ready")


async def serial_at(address, port):
    reader, writer = await asyncio.open_connection(address, port)
    serial = await reader.read()
    writer.close()
    await writer.wait_closed()
    return serial.decode()


async def with_link_local_address(node):
    async for found in node.follow("instrument", unhealthy=True):
        if found and any(address.startswith("fe80:") for address in found[0].addresses):
            break
    return found[0]


async def test_devices_are_reached_by_ipv6_and_stay_hidden(lan, tmp_path):
    network = lan(["desktop", "normal", *ADDRESSES])
    misaddress(network, ADDRESSES)
    secret = covey.Secret.generate()
    for host in network.hosts[1:]:
        await start_device(host, secret, tmp_path)
    with network["desktop"].inside():
        async with covey.Node(secret=secret) as node:
            async for found in node.follow("instrument", unhealthy=True):
                if sum(bool(one.addresses) for one in found) == 1 + len(ADDRESSES):
                    break
            states = {one.properties["serial"]: one.state for one in found}
            assert states == {"normal": "up"} | dict.fromkeys(ADDRESSES, "hidden")
            for one in found:
                assert await serial_at(one.address, one.port) == one.properties["serial"]

            normal = network["normal"].address
            assert [one.addresses for one in await node.find("instrument")] == [(normal,)]
            assert [row["targets"] for row in prometheus_targets(found)] == [[f"{normal}:8080"]]
            legacy = await node.find("legacy", unhealthy=True)
            assert [one.addresses for one in legacy if one.addresses] == [(normal,)]


async def test_behind_a_firewall_a_member_with_an_automatic_address_is_reached(lan, tmp_path):
    addresses = {"foreign": ADDRESSES["automatic"].replace(".7/", ".66/"), "member": ADDRESSES["automatic"]}
    network = lan(["desktop", *addresses])
    misaddress(network, addresses)
    network["desktop"].shell(FIREWALL)
    secret = covey.Secret.generate()
    for name in addresses:
        await start_device(network[name], secret if name == "member" else covey.Secret.generate(), tmp_path)
    with network["desktop"].inside():
        async with covey.Node(secret=secret) as node:
            device = await with_link_local_address(node)
            assert device.state == "hidden"
            assert await serial_at(device.address, device.port) == "member"
            assert [peer.name for peer in node.peers()] == ["member"]
            assert not await node.find("instrument")


async def test_behind_a_firewall_a_route_to_automatic_addresses_is_preferred_to_ipv6(lan, tmp_path):
    network = lan(["desktop", "device"])
    misaddress(network, {"device": ADDRESSES["automatic"]})
    network["desktop"].shell("ip route add 169.254.0.0/16 dev eth0")
    network["desktop"].shell(FIREWALL)
    secret = covey.Secret.generate()
    await start_device(network["device"], secret, tmp_path)
    with network["desktop"].inside():
        async with covey.Node(secret=secret) as node:
            await until(node.peers)
            assert node.peers()[0].endpoint.startswith("tcp://169.254.7.7:")


@pytest.mark.parametrize("by_ipv6", ["agent", "provider"])
async def test_a_provider_has_its_agents_tags_although_only_one_of_them_is_met_by_ipv6(lan, by_ipv6):
    network = lan(["desktop", "device"])
    misaddress(network, {"device": ADDRESSES["automatic"]})
    network["desktop"].shell("ip route add 169.254.0.0/16 dev eth0")
    async with AsyncExitStack() as stack:
        with network["device"].inside():
            agent = covey.Node("agent", trust="open", headers={HEADER_HOST: "device"})
            await stack.enter_async_context(agent)
            await agent._running.start_machine().announce()
            await agent.join("gpu")
            provider = await stack.enter_async_context(covey.Node("provider", trust="open"))
            await stack.enter_async_context(provider.serve("work", lambda _call: "done"))
        for node in (agent, provider):
            blocked = "ipv4" if node.name == by_ipv6 else "ipv6"
            network["desktop"].shell(DROP_DATAGRAMS % (blocked, node.endpoint.rpartition(":")[2]))
        with network["desktop"].inside():
            caller = await stack.enter_async_context(covey.Node(trust="open", discover="beacon"))
            await caller.wait_for_peers(2)
            assert [peer.name for peer in caller.peers() if "%" in peer.endpoint] == [by_ipv6]
            assert await caller.call("work", None, tags="gpu") == "done"


async def test_a_device_that_loses_its_address_is_down_and_gains_its_link_local_one(lan, tmp_path):
    network = lan(["desktop", "device"])
    former = network["device"].address
    secret = covey.Secret.generate()
    await start_device(network["device"], secret, tmp_path)
    with network["desktop"].inside():
        # The long timeout keeps the device a peer while it moves to IPv6.
        async with covey.Node(secret=secret, expired=60) as node:
            await node.find("instrument", count=1)
            misaddress(network, {"device": ADDRESSES["none"]})
            device = await with_link_local_address(node)
            assert (device.state, device.address) == ("down", former)
            assert await serial_at(device.addresses[-1], device.port) == "device"
            assert [row["targets"] for row in prometheus_targets([device])] == [[f"{former}:8080"]]
            assert not await node.find("instrument")


@pytest.mark.parametrize(("member", "address"), [("factory", "10.0.0.50"), ("automatic", "169.254.7.7")])
async def test_without_ipv6_a_member_is_named_and_a_non_member_is_not(lan, tmp_path, caplog, member, address):
    addresses = {member: ADDRESSES[member], "foreign": ADDRESSES["factory"].replace(".50/", ".66/")}
    network = lan(["desktop", *addresses])
    for host in network.hosts:
        host.shell("echo 1 > /proc/sys/net/ipv6/conf/eth0/disable_ipv6")
    misaddress(network, addresses)
    secret = covey.Secret.generate()
    for name in addresses:
        await start_device(network[name], secret if name == member else covey.Secret.generate(), tmp_path)
    with network["desktop"].inside():
        async with covey.Node(secret=secret) as node:
            await until(node.unreached)
            reasons = {endpoint.rpartition(":")[0]: why for endpoint, why in node.unreached().items()}
            assert reasons == {f"tcp://{address}": IN_OTHER_SUBNET}
            assert address in node.why_alone()
            await until(lambda: address in caplog.text)
