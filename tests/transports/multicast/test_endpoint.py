import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import EndpointError
from covey.transports.multicast.endpoint import MulticastAddress, parse_multicast, resolve_endpoint
from tests.conftest import LanFactory
from tests.marks import linux_only


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.88.0.1;239.192.1.1:5555", MulticastAddress("10.88.0.1", ("239.192.1.1",), "239.192.1.1", 5555)),
        ("eth0;239.192.1.1:1", MulticastAddress("eth0", ("239.192.1.1",), "239.192.1.1", 1)),
        ("10.88.0.0/24;239.192.1.1:1", MulticastAddress("10.88.0.0/24", ("239.192.1.1",), "239.192.1.1", 1)),
        (";239.192.1.1:5555", MulticastAddress("", ("239.192.1.1",), "239.192.1.1", 5555)),
        ("239.192.1.1:5555", MulticastAddress("", ("239.192.1.1",), "239.192.1.1", 5555)),
        ("10.88.0.1:5555", MulticastAddress("10.88.0.1", ("239.192.0.1",), "239.192.0.1", 5555)),
        (
            "eth0;239.1.1.1,239.1.1.2;239.1.1.3:7",
            MulticastAddress("eth0", ("239.1.1.1", "239.1.1.2"), "239.1.1.3", 7),
        ),
        ("eth0;[ff08::1]:5555", MulticastAddress("eth0", ("ff08::1",), "ff08::1", 5555)),
        ("[ff08::1]:5555", MulticastAddress("", ("ff08::1",), "ff08::1", 5555)),
    ],
)
def test_parses_the_forms_that_libzmq_accepts(text: str, address: MulticastAddress) -> None:
    assert parse_multicast(f"epgm://{text}") == address
    assert parse_multicast(f"epgm://{address}") == address


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("239.192.1.1", "port is missing; write epgm://INTERFACE;GROUP:PORT, in quotes"),
        ("[ff08::1]", "port is missing"),
        ("239.192.1.1:*", "not a port"),
        ("239.192.1.1:0", "not a port"),
        ("239.192.1.1:70000", "not a port"),
        ("eth0;10.0.0.1:5555", "not a multicast group"),
        ("eth0;group:5555", "not the address"),
        ("eth0;[ff08::1:5555", "not the address"),
        ("eth0;239.1.1.1]:5555", "not the address"),
        ("[ff08::1%eth0]:5555", r"the interface must precede the group: eth0;\[ff08::1\]"),
        ("a;b;c;d:5555", "at most"),
        ("eth0;239.1.1.1,ff08::1:5555", "cannot be mixed"),
        ("eth0;" + ",".join(["239.1.1.1"] * 21) + ":5555", "at most 20"),
    ],
)
def test_errors_name_the_problem(text: str, reason: str) -> None:
    with pytest.raises(EndpointError, match=reason):
        parse_multicast(f"epgm://{text}")


@given(st.text(max_size=40))
def test_random_input_raises_only_the_documented_error(text: str) -> None:
    try:
        parse_multicast(f"epgm://{text}")
    except EndpointError:
        pass


@pytest.mark.parametrize("name", ["lo", "127.0.0.1", "127.0.0.0/8"])
@linux_only("it asks the system for the interface `lo`")
def test_an_interface_is_found_by_name_address_and_network(name: str) -> None:
    endpoint = resolve_endpoint(f"epgm://{name};239.192.1.1:5555")
    assert endpoint.interface.name == "lo"
    assert endpoint.interface.index == socket.if_nametoindex("lo")
    assert endpoint.interface.packed == bytes((127, 0, 0, 1))
    assert endpoint.send_group == bytes((239, 192, 1, 1))
    assert not endpoint.raw


@pytest.mark.parametrize("name", ["nowhere0", "10.1.1.1", "10.0.0.0/8", "lo,239.1.1.1"])
def test_an_unknown_interface_error_lists_the_available_ones(name: str) -> None:
    with pytest.raises(EndpointError, match=rf"'{name}' .*; available: lo \(127.0.0.1\)"):
        resolve_endpoint(f"epgm://{name};239.192.1.1:5555")


def test_another_scheme_is_refused() -> None:
    with pytest.raises(EndpointError, match="epgm://"):
        resolve_endpoint("tcp://127.0.0.1:5555")


@pytest.mark.lan
def test_an_interface_without_an_address_of_the_family_is_refused(lan: LanFactory) -> None:
    (host,) = lan(hosts=1).hosts
    host.shell("ip -6 addr flush dev eth0")
    with host.inside(), pytest.raises(EndpointError, match="no IPv6 address"):
        resolve_endpoint("epgm://eth0;[ff08::1]:5555")


@pytest.mark.lan
def test_a_route_without_an_address_asks_for_an_interface() -> None:
    with pytest.raises(EndpointError, match="name an interface"):
        resolve_endpoint("epgm://239.192.1.1:5555")


@pytest.mark.lan
async def test_the_route_decides_where_no_interface_is_named(lan: LanFactory) -> None:
    (host,) = lan(hosts=1).hosts
    with host.inside():
        assert resolve_endpoint("pgm://239.192.1.1:5555").interface.address == host.address
    host.shell("ip route flush dev eth0 table main")
    with host.inside(), pytest.raises(EndpointError, match="no route"):
        resolve_endpoint("pgm://239.192.1.1:5555")


@pytest.mark.lan
def test_a_link_local_address_keeps_its_scope(lan: LanFactory) -> None:
    (host,) = lan(hosts=1).hosts
    with host.inside():
        interface = resolve_endpoint("epgm://eth0;[ff08::1]:5555").interface
    assert interface.scoped == f"{host.link_local}%eth0"
    assert len(interface.packed) == 16


@pytest.mark.lan
def test_of_two_interfaces_with_one_link_local_address_the_scope_decides(lan: LanFactory) -> None:
    (host,) = lan(hosts=1).hosts
    host.add_interface("eth1", "10.78.0.1/24", network="br1")
    host.shell(f"ip -6 addr replace {host.link_local}/64 dev eth1 nodad")
    with host.inside():
        for name in ("eth0", "eth1"):
            endpoint = resolve_endpoint(f"epgm://[{host.link_local}%{name}];[ff08::1]:5555")
            assert endpoint.interface.name == name
