"""This machine's network interfaces, as listed by each method."""

import errno
import socket
import struct
import sys
from collections.abc import Callable, Iterable
from types import SimpleNamespace

import pytest

from covey.system import bsd_interfaces, interface_lookup
from covey.system.interface_lookup import interface_addresses, zone_number, zone_of
from covey.system.interface_record import Flag, Interface
from tests.conftest import LanFactory
from tests.marks import linux_only


def query_ioctls():
    from covey.system import linux_interfaces

    return linux_interfaces._query_ioctls()


@linux_only("it asks the system for the interface `lo`")
def test_the_loopback_has_its_addresses_ipv4_first() -> None:
    first = interface_addresses("lo")[0]
    assert (first.name, first.index, first.address) == ("lo", socket.if_nametoindex("lo"), "127.0.0.1")
    assert first.packed == b"\x7f\0\0\1"
    assert set(interface_addresses("lo")) <= set(interface_addresses())


def test_an_unknown_interface_has_no_addresses() -> None:
    assert interface_addresses("nowhere0") == []


@linux_only("it asks the system for the interface `lo`")
def test_a_link_local_address_names_its_interface() -> None:
    index = socket.if_nametoindex("lo")
    row = Interface("lo", index, Flag.UP, 772, 6, "fe80::1", 64)
    assert (row.scoped, zone_of(index), zone_number("lo"), zone_number("7")) == ("fe80::1%lo", "lo", index, 7)
    assert Interface("lo", index, Flag.UP, 772, 6, "fd00::1", 64).scoped == "fd00::1"
    assert zone_of(12345) == "12345"
    with pytest.raises(OSError, match=r"no interface|No such device|not configured"):
        zone_number("nowhere0")


@pytest.mark.lan
async def test_kinds_and_masters_are_reported(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip link add office type bridge; ip link set eth0 master office")
    with host.inside():
        found = {
            interface.name: (interface.kind, interface.part_of, interface.ports)
            for interface in interface_lookup.list_interfaces()
        }
    assert found["eth0"] == ("veth", "bridge", ())
    assert found["office"] == ("bridge", "", ("eth0",))
    assert found["lo"] == ("", "", ())


@pytest.mark.lan
@pytest.mark.parametrize("ask", [query_ioctls, bsd_interfaces.list_devices])
async def test_other_methods_find_the_same_addresses(
    lan: LanFactory, ask: Callable[[], Iterable[Interface]]
) -> None:
    (host,) = lan(1).hosts
    host.shell("ip addr add 10.9.0.1/20 dev eth0; ip addr add 10.77.0.9/24 dev eth0")

    def places(rows: Iterable[Interface]) -> set[tuple[object, ...]]:
        flags = Flag.UP | Flag.RUNNING | Flag.LOOPBACK
        return {
            (row.index, row.flags & flags, row.hardware, row.address, row.prefix_length, row.broadcast)
            for row in rows
        }

    with host.inside():
        assert places(ask()) == places(interface_addresses())


@pytest.mark.lan
async def test_a_socket_reports_the_aliases_of_an_interface(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip addr add 10.9.0.1/20 dev eth0 label eth0:1")
    with host.inside():
        found = {interface.address: (interface.name, interface.label) for interface in query_ioctls()}
    assert found["10.9.0.1"] == ("eth0", "eth0:1")


@pytest.mark.lan
async def test_the_reader_for_bsd_reports_default_routes_and_point_to_point_links(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.add_interface("en1", "169.254.3.4/16", network="cable")
    host.shell("ip tuntap add office mode tun; ip addr add 10.8.0.1 peer 10.8.0.2 dev office")
    host.shell("ip route replace default via 10.77.0.254")
    with host.inside():
        rows = {row.name: row for row in bsd_interfaces.list_devices() if row.family == 4}
    assert {name for name, row in rows.items() if row.has_gateway} == {"eth0"}
    assert {name for name, row in rows.items() if row.has(Flag.POINT_TO_POINT)} >= {"office"}
    assert {name for name, row in rows.items() if row.has(Flag.BROADCAST)} == {"eth0", "en1"}


@linux_only("it reads Linux's devices with the reader for BSD")
def test_the_reader_for_bsd_needs_only_the_gateways_of_netifaces(monkeypatch) -> None:
    def gateways():
        raise NotImplementedError  # netifaces2 does this on macOS.

    monkeypatch.setitem(sys.modules, "netifaces", SimpleNamespace(gateways=gateways))
    assert ("lo", "127.0.0.1", False) in {
        (row.name, row.address, row.has_gateway) for row in bsd_interfaces.list_devices()
    }


@pytest.mark.lan
async def test_the_reader_for_bsd_asks_for_the_state_of_ipv6_addresses(lan: LanFactory, monkeypatch) -> None:
    (host,) = lan(1).hosts
    states = {"fd00::1": 0x40, "fd00::2": 0x42, "fd00::3": 0xC0}
    for address in states:
        host.shell(f"ip addr add {address}/64 dev eth0 nodad")

    def ioctl(_socket, command, request):
        assert len(request) == command >> 16 & 0x1FFF  # A command of BSD includes the size of its argument.
        address = socket.inet_ntop(socket.AF_INET6, request[24:40])
        if request[:16].rstrip(b"\0") != b"eth0" or address not in states:
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")
        return request[:16] + struct.pack("=I", states[address]) + request[20:]

    with host.inside(), monkeypatch.context() as patch:
        patch.setattr("fcntl.ioctl", ioctl)
        found = {row.address: (row.is_tentative, row.is_temporary) for row in bsd_interfaces.list_devices()}
    assert [found[address] for address in states] == [(False, False), (True, False), (False, True)]
    assert found["::1"] == (False, False)


@pytest.mark.lan
async def test_only_a_default_route_of_the_main_table_is_a_gateway(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.add_interface("proxy0", "10.88.0.1/24", network="br1")
    host.shell("ip route replace default dev eth0; ip route add default dev proxy0 table 2005")
    with host.inside():
        assert {row.name for row in interface_lookup.list_interfaces() if row.has_gateway} == {"eth0"}


@pytest.mark.lan
async def test_only_a_change_of_the_default_route_changes_the_interfaces(lan: LanFactory) -> None:
    from covey.system.linux_interfaces import LinkTable
    from covey.system.netlink import subscribe

    (host,) = lan(1).hosts
    host.shell("ip -6 addr flush dev eth0; ip route replace default dev eth0")
    with host.inside(), subscribe() as notifications:
        table = LinkTable(notifications)
        before = table.rows(may_lag=False)
        host.shell("ip route add 10.9.0.1 dev eth0")
        assert table.rows(may_lag=False) is before
        host.shell("ip route replace unreachable default")
        assert not any(row.has_gateway for row in table.rows(may_lag=False))


@pytest.mark.lan
async def test_without_netlink_an_interface_without_an_address_is_listed(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip addr flush dev eth0")
    program = (
        "from covey.system.linux_interfaces import _query_ioctls\n"
        "print([row.address for row in _query_ioctls() if row.name == 'eth0'])"
    )
    assert (await host.run([sys.executable, "-c", program])).output.strip() == "['']"
