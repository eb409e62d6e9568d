"""mDNS between hosts, and interoperability with Avahi."""

import asyncio
import json
import signal
import socket
import sys
from ipaddress import ip_address
from pathlib import Path
from uuid import uuid4

import pytest
from zeroconf import DNSAddress, DNSIncoming, DNSOutgoing, DNSQuestion, ServiceInfo

import covey
from tests.conftest import LanFactory
from tests.lan import Host, Program
from tests.lan.avahi import avahi_browse, start_avahi
from tests.waiting import until

pytestmark = pytest.mark.lan

PROGRAM = str(Path(__file__).parents[2] / "discovery" / "programs" / "covey_mdns.py")

SPACE = "\\032"
"""How avahi-browse writes a space in a name."""


ADVERTISE = """
import asyncio, covey
async def main():
    async with covey.advertise("Kitchen", "_http._tcp", 8080):
        print("ready", flush=True)
        await asyncio.sleep(60)
asyncio.run(main())
"""


async def covey_mdns(host: Host, *words: str) -> Program:
    return await host.start([sys.executable, PROGRAM, *words])


async def test_hosts_find_each_other_and_hear_goodbye(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    one, two = str(uuid4()), str(uuid4())
    here = await covey_mdns(first, "node", one, "4001")
    there = await covey_mdns(second, "node", two, "4002")
    assert (await here.read_json(uuid=two))["endpoint"] == f"tcp://{second.address}:4002"
    assert (await there.read_json(uuid=one))["endpoint"] == f"tcp://{first.address}:4001"
    await there.finish()
    await here.read_json(uuid=two, endpoint=None)


async def test_a_new_address_is_announced(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    one, two = str(uuid4()), str(uuid4())
    here = await covey_mdns(first, "node", one, "4001")
    there = await covey_mdns(second, "node", two, "4002")
    await here.read_json(uuid=two)
    await there.read_json(uuid=one)
    first.change_address("10.77.0.99/24")
    await there.read_json(uuid=one, endpoint="tcp://10.77.0.99:4001")


@pytest.mark.interop
async def test_avahi_shows_our_node_from_hello_to_goodbye(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    start_avahi(second)
    uuid = uuid4()
    browser = await avahi_browse(second, "_covey._tcp")
    here = await covey_mdns(first, "node", str(uuid), "4001")
    line = await browser.read_until(f"=;eth0;IPv4;covey\\032{uuid.hex[:6]};_covey._tcp;local;")
    assert f";{first.address};4001;" in line
    assert f'"uuid={uuid.hex}"' in line
    await here.finish()
    await browser.read_until(f"-;eth0;IPv4;covey\\032{uuid.hex[:6]};_covey._tcp;local")


@pytest.mark.interop
async def test_we_show_what_avahi_publishes(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    start_avahi(second)
    browser = await covey_mdns(first, "browse", "_http._tcp")
    publisher = await second.start(["avahi-publish", "-s", "Küche", "_http._tcp", "80", "path=/index"])
    found = await browser.read_json(kind="found")
    assert (found["name"], found["port"], found["addresses"][0]) == ("Küche", 80, second.address)
    assert found["properties"] == {"path": "/index"}
    publisher.terminate()
    assert (await browser.read_json(kind="lost"))["name"] == "Küche"


@pytest.mark.interop
async def test_a_name_that_avahi_has_is_not_taken_from_it(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    start_avahi(second)
    uuid = uuid4()
    name = f"covey {uuid.hex[:6]}"
    await second.start(["avahi-publish", "-s", name, "_covey._tcp", "80", "path=/"])
    browser = await avahi_browse(second, "_covey._tcp")
    await browser.read_until(f"=;eth0;IPv4;{name.replace(' ', SPACE)};_covey._tcp;local;")
    here = await covey_mdns(first, "node", str(uuid), "4001")
    assert (await here.read_json())["ready"] == f"{name}-2"
    await browser.read_until(f"=;eth0;IPv4;{name.replace(' ', SPACE)}-2;_covey._tcp;local;")


@pytest.mark.interop
async def test_we_list_what_avahi_lists(lan: LanFactory) -> None:
    first, second, modern = lan(3).hosts
    start_avahi(second)
    modern.shell("ip -4 addr flush dev eth0")
    await (await modern.start([sys.executable, "-c", ADVERTISE])).read_until("ready")
    published = [
        ("TV", "_androidtvremote2._tcp"),
        ("PC", "_nvstream_dbd._tcp"),
        ("Flag", "_http._tcp", "f" * 255),
        ("Key", "_http._tcp", "größe=5", "=x"),
        *((f"Lamp {number}", "_http._tcp") for number in range(30)),
    ]
    for name, kind, *text in published:
        await second.start(["avahi-publish", "-s", name, kind, "80", *text])
    published.append(("Kitchen", "_http._tcp"))  # by an IPv6-only host
    browse = [sys.executable, "-m", "covey", "browse", "--json"]
    for kind in ("_http._tcp", "_androidtvremote2._tcp", "_nvstream_dbd._tcp"):
        done = await first.run([*browse, kind])
        names = {json.loads(line)["name"] for line in done.output.splitlines()}
        assert names == {name for name, its_kind, *_ in published if its_kind == kind}
    types = await first.run(browse)
    assert {json.loads(line)["type"] for line in types.output.splitlines()} == {
        record[1] for record in published
    }


async def test_an_advertised_service_moves_with_its_host(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    browser = await covey_mdns(first, "browse", "_http._tcp")
    service = await second.start([sys.executable, "-c", ADVERTISE])
    await service.read_until("ready")
    assert second.address in (await browser.read_json(kind="found"))["addresses"]
    second.change_address("10.77.0.99/24")
    while "10.77.0.99" not in (changed := await browser.read_json(kind="changed"))["addresses"]:
        pass
    while "10.77.0.2" in changed["addresses"]:
        changed = await browser.read_json(kind="changed")


@pytest.mark.interop
async def test_subtypes_and_odd_names_of_avahi(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    start_avahi(second)
    for name, *options in (("v1.0 \\ ☕",), ("two\twords",), ("Laser", "--subtype=_printer._sub._http._tcp")):
        await second.start(["avahi-publish", *options, "-s", name, "_http._tcp", "80"])
    browse = [sys.executable, "-m", "covey", "browse", "--json", "--wait", "2.5"]
    everything = await first.run([*browse, "_http._tcp"])
    names = sorted(json.loads(line)["name"] for line in everything.output.splitlines())
    assert (names, everything.errors) == (["Laser", "v1.0 \\ ☕"], "")  # no tabs (RFC 6763, section 4.1.1)
    printers = await first.run([*browse, "_printer._sub._http._tcp"])
    (found,) = map(json.loads, printers.output.splitlines())
    assert (found["name"], found["type"], found["port"]) == ("Laser", "_http._tcp", 80)


def legacy_query(host: Host, source: str, target: str) -> set[str]:
    """Query as a simple resolver does, and return the IPv4 addresses in the unicast answer."""
    query = DNSOutgoing(0)
    query.add_question(DNSQuestion("_http._tcp.local.", 12, 1))
    with host.inside(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(source))
        udp.settimeout(30)
        udp.sendto(query.packets()[0], (target, 5353))
        records = DNSIncoming(udp.recv(9000)).answers()
    return {socket.inet_ntoa(record.address) for record in records if record.type == 1}


async def test_each_link_hears_only_its_own_addresses(lan: LanFactory) -> None:
    server, outer, inner = lan(3).hosts
    server.add_interface("eth1", "10.88.0.1/24", network="br1")
    inner.remove_interface("eth0")
    inner.add_interface("eth1", "10.88.0.3/24", network="br1")
    await (await server.start([sys.executable, "-c", ADVERTISE])).readline()
    for client, source, own in ((outer, outer.address, server.address), (inner, "10.88.0.3", "10.88.0.1")):
        found = await (await covey_mdns(client, "browse", "_http._tcp")).read_json(name="Kitchen")
        assert [address for address in found["addresses"] if ":" not in address] == [own]
        assert len(found["addresses"]) <= 2
        for target in ("224.0.0.251", own):
            await asyncio.sleep(1.1)  # zeroconf ignores a query that it has seen within a second.
            assert await asyncio.to_thread(legacy_query, client, source, target) == {own}


async def test_a_container_gets_the_lan_address_of_its_host(lan: LanFactory) -> None:
    server, container = lan(2).hosts
    server.shell("for name in all default; do echo 1 > /proc/sys/net/ipv6/conf/$name/disable_ipv6; done")
    server.add_interface("docker0", "172.17.0.1/16", network="br1")
    container.remove_interface("eth0")
    container.add_interface("eth1", "172.17.0.2/16", network="br1")
    container.shell("ip route replace default via 172.17.0.1")
    await (await server.start([sys.executable, "-c", ADVERTISE])).readline()
    with server.socket(socket.AF_INET, socket.SOCK_DGRAM) as other_responder:
        group = socket.inet_aton("224.0.0.251") + socket.inet_aton("172.17.0.1")
        other_responder.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
        for target in ("224.0.0.251", "172.17.0.1"):
            await asyncio.sleep(1.1)  # zeroconf ignores a query that it has seen within a second.
            assert await asyncio.to_thread(legacy_query, container, "172.17.0.2", target) == {server.address}


def announce_printer(host: Host, family: socket.AddressFamily, port: int) -> None:
    """Announce a service with a link-local address of each family, over one family."""
    kind = "_ipp._tcp.local."
    info = ServiceInfo(kind, f"Printer.{kind}", port, server="printer.local.")
    answer = DNSOutgoing(0x8400)
    for record in (info.dns_pointer(), info.dns_service(), info.dns_text()):
        answer.add_answer_at_time(record, 0)
    for record_type, address in ((1, "169.254.0.7"), (28, "fe80::7"), (28, "fd00::7")):
        answer.add_answer_at_time(DNSAddress(info.server, record_type, 1, 120, ip_address(address).packed), 0)
    with host.inside(), socket.socket(family, socket.SOCK_DGRAM) as udp:
        udp.bind(("", 5353))
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        udp.sendto(answer.packets()[0], ("224.0.0.251" if family == socket.AF_INET else "ff02::fb", 5353))


async def test_a_link_local_address_is_reported_only_while_it_has_a_zone(lan: LanFactory) -> None:
    first, printer = lan(2).hosts
    without_zone = {"169.254.0.7", "fd00::7"}

    def is_listed(family: socket.AddressFamily, port: int) -> bool:
        announce_printer(printer, family, port)
        return any(service.port == port for service in browser.services)

    with first.inside():
        async with covey.browse("_ipp._tcp") as browser:
            await until(lambda: is_listed(socket.AF_INET, 631))
            assert set(browser.services[0].addresses) == without_zone

            await until(lambda: is_listed(socket.AF_INET6, 632))
            assert set(browser.services[0].addresses) == without_zone | {"fe80::7%eth0"}

            first.replug()
            await until(lambda: set(browser.services[0].addresses) == without_zone)


@pytest.mark.parametrize("pause", [0, 1], ids=["at once", "after a pause"])
async def test_mdns_works_after_the_interface_is_recreated(lan: LanFactory, pause: float) -> None:
    first, second = lan(2).hosts
    for host in (first, second):
        host.shell("for name in all default; do echo 1 > /proc/sys/net/ipv6/conf/$name/disable_ipv6; done")
    first.shell("echo 1 > /proc/sys/net/ipv4/igmp_max_memberships")  # The former one must be released.
    one, two = str(uuid4()), str(uuid4())
    here = await covey_mdns(first, "node", one, "4001")
    await here.read_json()
    address = str(first.network_address)
    if not pause:
        here.send_signal(signal.SIGSTOP)
    first.remove_interface("eth0")
    await asyncio.sleep(pause)
    first.add_interface("eth0", address)
    here.send_signal(signal.SIGCONT)
    there = await covey_mdns(second, "node", two, "4002")
    await there.read_json(uuid=one)
    await here.read_json(uuid=two)
