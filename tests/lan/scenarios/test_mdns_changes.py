"""Advertised services and browsers follow the network."""

import asyncio
import sys
from unittest.mock import Mock
from uuid import uuid4

import pytest

import covey
from covey.discovery.mdns import MdnsSource
from covey.discovery.mdns.zone import Zone
from covey.discovery.medium import Announcement
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_record import Flag
from tests.lan.avahi import avahi_browse, start_avahi
from tests.lan.scenarios.test_mdns import ADVERTISE, covey_mdns
from tests.waiting import until

pytestmark = pytest.mark.lan

CAMERA = """
import sys
from zeroconf import IPVersion, ServiceInfo, Zeroconf
def info(address):
    return ServiceInfo(
        "_http._tcp.local.", "Camera._http._tcp.local.", 80,
        parsed_addresses=[address], server="camera.local.", host_ttl=5,
    )
responder = Zeroconf([sys.argv[1]], ip_version=IPVersion.V4Only)
responder.register_service(info(sys.argv[1]))
input()
responder.registry.async_update(info("10.77.0.22"))
input()
"""
"""A device with short-lived records, which changes its address without an announcement after a line of input."""

SUPPRESSED = """
import sys
from zeroconf import DNSPointer, IPVersion, ServiceInfo, Zeroconf
class Responder(Zeroconf):
    is_suppressed = False
    def async_send(self, out, *args, **kwargs):
        if self.is_suppressed:
            out.answers[:] = [answer for answer in out.answers if not isinstance(answer[0], DNSPointer)]
        super().async_send(out, *args, **kwargs)
responder = Responder([sys.argv[1]], ip_version=IPVersion.V4Only)
responder.register_service(ServiceInfo(
    "_http._tcp.local.", "Printer._http._tcp.local.", 80, parsed_addresses=[sys.argv[1]], server="printer.local."
))
input()
responder.is_suppressed = True
print("suppressed", flush=True)
input()
"""
"""A device that stops sending its pointer after a line of input. Avahi does so for all programs of a machine while one
of them lists the pointer as a known answer."""

CHANGE_DURING_START = """
import subprocess, sys
from covey.discovery.mdns import zone
async def change(_):
    subprocess.run(sys.argv[1], shell=True, check=True)
zone.run_with_subprocess = change
"""
"""Runs its argument at the time when zeroconf is imported, which is after the interfaces have been chosen."""


def ports(browser):
    return {service.name: service.port for service in browser.services}


@pytest.mark.interop
@pytest.mark.parametrize("has_address", [False, True], ids=["before DHCP", "with a static address"])
async def test_a_service_that_starts_before_its_network_takes_a_free_name(lan, caplog, has_address):
    late, established = lan(2).hosts
    start_avahi(established)
    await established.start(["avahi-publish", "-s", "Kitchen", "_http._tcp", "80"])
    listing = await avahi_browse(established, "_http._tcp")
    await listing.read_until("=;eth0;IPv4;Kitchen;")
    late.cut(carrier=True)
    if not has_address:
        late.shell("ip -4 addr flush dev eth0")

    with late.inside():
        async with covey.advertise("Kitchen", "_http._tcp", 8080) as advertisement:
            alone = advertisement.service
            late.heal()
            if not has_address:
                late.change_address(str(late.network_address))
            await until(lambda: "is now called 'Kitchen-2'" in caplog.text)
            assert (alone.name, advertisement.service.name) == ("Kitchen", "Kitchen-2")
            assert advertisement.service.host == alone.host
            async with covey.browse("_http._tcp") as browser:
                await until(lambda: ports(browser) == {"Kitchen": 80, "Kitchen-2": 8080})


@pytest.mark.parametrize(
    ("change", "address"),
    [
        ("ip -4 addr flush dev eth0; ip addr add 10.77.0.99/24 dev eth0", "10.77.0.99"),
        ("ip link del eth1", "10.77.0.1"),
    ],
)
async def test_a_service_starts_although_an_address_disappears_at_that_moment(lan, change, address):
    server, client = lan(2).hosts
    server.add_interface("eth1", "10.88.0.1/24", network="br1")
    server.shell("ip addr add fe80::1/64 dev eth1 nodad")
    browser = await covey_mdns(client, "browse", "_http._tcp")
    await server.start([sys.executable, "-c", CHANGE_DURING_START + ADVERTISE, change])
    assert address in (await browser.read_json(kind="found"))["addresses"]


async def test_a_service_keeps_a_name_that_is_free_on_its_new_link(lan):
    server, client = lan(2).hosts
    browser = await covey_mdns(client, "browse", "_http._tcp")
    server.cut(carrier=True)
    await (await server.start([sys.executable, "-c", ADVERTISE])).read_until("ready")
    server.heal()
    assert (await browser.read_json(kind="found"))["name"] == "Kitchen"


async def test_a_browser_is_current_after_its_link_was_down(lan):
    laptop, server = lan(2).hosts
    with laptop.inside():
        async with covey.browse("_http._tcp") as browser:
            programs = {
                name: await server.start([sys.executable, "-c", ADVERTISE.replace("Kitchen", name)])
                for name in ("Stays", "Ends", "Moves")
            }
            await until(lambda: len(browser.services) == 3)
            laptop.cut(carrier=True)
            programs["Ends"].kill()
            programs["Moves"].kill()
            moved = ADVERTISE.replace("Kitchen", "Moves").replace("8080", "8081")
            await (await server.start([sys.executable, "-c", moved])).read_until("ready")
            laptop.heal()
            await until(lambda: ports(browser) == {"Stays": 8080, "Moves": 8081})


async def test_a_browser_drops_the_services_of_a_network_that_it_has_left(lan):
    laptop, server = lan(2).hosts
    browser = await covey_mdns(laptop, "browse", "_http._tcp")
    await server.start([sys.executable, "-c", ADVERTISE])
    await browser.read_json(kind="found")
    laptop.cut(carrier=True)
    assert (await browser.read_json(kind="lost"))["name"] == "Kitchen"


async def test_a_browser_keeps_a_service_whose_port_answers_on_a_changed_link(lan):
    laptop, printer = lan(2).hosts
    with laptop.inside():
        async with covey.browse("_http._tcp") as browser:
            device = await printer.start([sys.executable, "-c", SUPPRESSED, printer.address])
            await until(lambda: browser.services)
            await device.write("\n")
            await device.read_until("suppressed")
            laptop.change_address("10.77.0.21/24")
            await asyncio.sleep(
                22
            )  # Records in doubt last 10 s, and zeroconf removes expired ones every 10 s.
            assert ports(browser) == {"Printer": 80}


async def test_a_browser_refreshes_what_it_lists(lan):
    observer, camera = lan(2).hosts
    with observer.inside():
        async with covey.browse("_http._tcp") as browser:
            device = await camera.start([sys.executable, "-c", CAMERA, camera.address])
            await until(lambda: browser.services)
            await device.write("\n")
            await until(lambda: [service.addresses for service in browser.services] == [("10.77.0.22",)])
            camera.cut()
            await until(lambda: not browser.services)
            camera.heal()
            await until(lambda: browser.services)


@pytest.mark.parametrize("party", ["browser", "node without peers", "node with peers"])
async def test_queries_go_on_after_a_silent_start_unless_a_node_has_peers(lan, party):
    silent, server = lan(2).hosts
    silent.cut()
    uuid = uuid4()
    await (await covey_mdns(server, "node", str(uuid), "4001")).read_json()
    sightings = []
    has_peers = Mock(return_value=party == "node with peers")
    source = MdnsSource(Announcement(uuid4(), 4002), sightings.append, has_peers=has_peers)
    with silent.inside():
        async with covey.browse("_covey._tcp") if party == "browser" else source as querier:
            await asyncio.sleep(20)  # zeroconf's own queries end after 14 s.
            silent.heal()
            if party == "browser":
                await until(lambda: querier.services)
            elif party == "node without peers":
                await until(lambda: any(sighting.uuid == uuid for sighting in sightings))
            else:
                await until(lambda: has_peers.called)
                await asyncio.sleep(1.5)
                assert not sightings


@pytest.mark.interop
async def test_a_cable_that_is_plugged_in_during_a_probe_takes_no_name(lan, monkeypatch):
    laptop, established = lan(2).hosts
    start_avahi(established)
    resident = await established.start(
        ["stdbuf", "-oL", "avahi-publish", "-s", "Kitchen", "_http._tcp", "80"]
    )
    listing = await avahi_browse(established, "_http._tcp")
    await listing.read_until("=;eth0;IPv4;Kitchen;")
    laptop.cut(carrier=True)
    is_taken = Zone._is_taken

    async def plug_in_after_probing(*arguments, **options):
        result = await is_taken(*arguments, **options)
        await asyncio.to_thread(laptop.heal)
        return result

    monkeypatch.setattr(Zone, "_is_taken", plug_in_after_probing)
    with laptop.inside():
        await until(lambda: not any(row.has(Flag.RUNNING) for row in list_interfaces() if row.name == "eth0"))
        async with covey.advertise("Kitchen", "_http._tcp", 8080), covey.browse("_http._tcp") as browser:
            await until(lambda: ports(browser) == {"Kitchen": 80, "Kitchen-2": 8080})
    assert "collision" not in resident.errors()


SPARSE = """
import sys
from zeroconf import DNSPointer, IPVersion, ServiceInfo, Zeroconf
class Responder(Zeroconf):
    is_asleep = True
    def async_send(self, out, *args, **kwargs):
        if self.is_asleep:
            out.answers[:] = [answer for answer in out.answers if isinstance(answer[0], DNSPointer)]
            out.additionals.clear()
        super().async_send(out, *args, **kwargs)
responder = Responder([sys.argv[1]], ip_version=IPVersion.V4Only)
responder.register_service(ServiceInfo(
    "_http._tcp.local.", "Wiki._http._tcp.local.", 443, parsed_addresses=sys.argv[3:], server=sys.argv[2]
))
input()
responder.is_asleep = False
input()
"""
"""A device that sends only its pointer until it gets a line of input."""


@pytest.mark.parametrize("host", ["wiki.local.", "wiki.example.org."])
async def test_a_service_that_could_not_be_resolved_is_listed_later(lan, host):
    here, there = lan(2).hosts
    addresses = (there.address,) if host.endswith(".local.") else ()
    device = await there.start([sys.executable, "-c", SPARSE, there.address, host, *addresses])
    with here.inside():
        async with covey.browse("_http._tcp") as browser:
            await until(lambda: browser._watcher._resolving)
            await until(lambda: not browser._watcher._resolving)
            assert browser.services == []
            await device.write("wake\n")
            await until(lambda: browser.services)
            (service,) = browser.services
    assert (service.host, service.port, service.addresses) == (host, 443, addresses)
