from typing import Any

import pytest

from covey.discovery.interfaces import (
    Candidate,
    InterfaceUnavailable,
    check_pins,
    choose,
    routable_addresses,
    usable_interfaces,
)
from covey.discovery.topology import Role
from covey.errors import InterfaceError
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_record import Flag, Hardware, Interface

LAN = Flag.UP | Flag.BROADCAST | Flag.MULTICAST


def row(name: str, address: str = "", prefix: int = 24, **changes: Any) -> Interface:
    values: dict[str, Any] = {"index": 7, "flags": LAN, "hardware": Hardware.ETHERNET, "family": 4, **changes}
    return Interface(name, address=address, prefix_length=prefix, **values)


LOOPBACK = row("lo", "127.0.0.1", 8, index=1, flags=Flag.UP | Flag.LOOPBACK, hardware=Hardware.LOOPBACK)


def verdict(interface: Interface, *pins: str) -> Candidate:
    return choose([interface], pins)[0]


@pytest.fixture
def machine(monkeypatch):
    """Return a function that sets this machine's interfaces."""
    return lambda *rows: monkeypatch.setattr("covey.discovery.interfaces.list_interfaces", lambda: rows)


@pytest.mark.parametrize(
    "name", ["eth0", "wlan0", "enp3s0", "br0", "br-lan", "bond0", "eth0.12", "usb0", "green0"]
)
def test_uses_what_is_up_and_can_broadcast(name: str) -> None:
    assert verdict(row(name, "10.0.0.1")) == Candidate(row(name, "10.0.0.1"), True, "is up and can broadcast")


@pytest.mark.parametrize(
    "name",
    ["docker0", "br-0a1b2c3d4e5f", "veth12ab", "virbr0", "cni0", "lxcbr0", "podman1", "flannel.1", "cali12"],
)
def test_skips_container_bridges_unless_pinned(name: str) -> None:
    candidate = verdict(row(name, "172.17.0.1"))
    assert (candidate.is_used, candidate.reason) == (False, "belongs to containers or virtual machines")
    assert verdict(row(name, "172.17.0.1"), name).is_used


@pytest.mark.parametrize(
    ("name", "description"),
    [
        ("vEthernet (WSL (Hyper-V firewall))", "Hyper-V Virtual Ethernet Adapter"),
        ("vEthernet (Default Switch)", "Hyper-V Virtual Ethernet Adapter #2"),
        ("Ethernet 3", "VirtualBox Host-Only Ethernet Adapter"),
        ("VirtualBox Host-Only Network", "VirtualBox Host-Only Ethernet Adapter"),
        ("VMware Network Adapter VMnet8", "VMware Virtual Ethernet Adapter for VMnet8"),
    ],
)
def test_skips_windows_networks_of_virtual_machines(name: str, description: str) -> None:
    assert verdict(row(name, "172.17.0.1", label=description)).reason == Role.INNER.value
    assert verdict(row(name, "172.17.0.1", label=description), name).is_used


def test_uses_the_external_hyper_v_switch() -> None:
    description = "Hyper-V Virtual Ethernet Adapter"
    assert verdict(row("vEthernet (Office)", "10.0.0.1", label=description, has_gateway=True)).is_used


@pytest.mark.parametrize("name", ["tun0", "tap1", "wg0", "tailscale0", "zt5u4y"])
def test_skips_tunnels_by_name_if_the_system_reports_no_kinds(name: str) -> None:
    assert verdict(row(name, "10.8.0.1")).reason == "is a tunnel"


def test_skips_tunnels_by_kind() -> None:
    assert verdict(row("office", "10.8.0.1", hardware=Hardware.NONE)).reason == "is a tunnel"


@pytest.mark.parametrize(
    ("details", "reason"),
    [
        ({"kind": "tun"}, "is a tunnel"),
        ({"kind": "vxlan"}, "is a tunnel"),
        ({"kind": "dummy"}, "is a dummy interface"),
        ({"kind": "bridge"}, "is a bridge without ports"),
        ({"kind": "bridge", "has_gateway": True}, "is up and can broadcast"),
        ({"kind": "tun", "has_gateway": True}, "is a tunnel"),
        ({"kind": "vlan"}, "is up and can broadcast"),
        ({"kind": "veth"}, "is up and can broadcast"),
    ],
)
def test_a_link_of_any_name_is_classified_by_its_kind_and_routes(
    details: dict[str, Any], reason: str
) -> None:
    assert verdict(row("office", "10.8.0.1", **details)).reason == reason


@pytest.mark.parametrize("kind", ["tun", "vxlan"])
def test_an_ethernet_tunnel_is_the_lan_of_a_machine_without_another_link(kind):
    link = row("eth0", "10.9.0.1", kind=kind)
    card = row("eth1", "192.168.1.2", kind="", index=8)
    assert choose([LOOPBACK, link])[1].is_used
    assert choose([LOOPBACK, link, card])[1].reason == "is a tunnel"
    assert choose([LOOPBACK, row("tap0", "10.9.0.1", kind=kind)])[1].reason == "is a tunnel"


def test_a_bridge_with_a_real_port_is_used_whatever_its_name() -> None:
    bridge = row("docker0", "10.0.0.1", kind="bridge", ports=("eth0",))
    assert choose([bridge, row("eth0", kind="", part_of="bridge")])[0].is_used


@pytest.mark.parametrize("name", ["green0", "gre0", "tun0", "wg0", "docker0", "br-ex", "veth0", "sit0"])
def test_a_card_is_used_whatever_its_name(name: str) -> None:
    assert verdict(row(name, "10.0.0.1", kind="")).is_used
    assert verdict(row(name, "10.0.0.1", kind="veth", has_gateway=True)).is_used


def test_a_port_of_a_bridge_cannot_be_used_even_when_pinned(machine) -> None:
    port = row("eth0", "10.0.0.1", part_of="bridge")
    assert verdict(port).reason == "is part of a bridge"
    machine(port, LOOPBACK)
    with pytest.raises(InterfaceError, match="is part of a bridge"):
        check_pins(["lo", "eth0"])


@pytest.mark.parametrize(
    ("interface", "reason"),
    [
        (row("eth0", "10.0.0.1", flags=Flag.BROADCAST), "is down"),
        (row("eth0"), "has no IPv4 address"),
    ],
)
def test_explains_why_an_interface_cannot_be_used_even_when_pinned(
    machine, interface: Interface, reason: str
) -> None:
    assert verdict(interface).reason == reason
    machine(interface)
    with pytest.raises(InterfaceUnavailable, match="cannot be used") as caught:
        usable_interfaces([interface.name])
    assert reason in str(caught.value)


@pytest.mark.parametrize(
    ("interface", "reason"),
    [
        (
            row("wwan0", "10.0.0.1", flags=Flag.UP | Flag.POINT_TO_POINT),
            "cannot broadcast (a point-to-point link)",
        ),
        (
            row("eth0", "10.0.0.1", 32, flags=Flag.UP | Flag.BROADCAST),
            "cannot broadcast (its network is a /32) or multicast",
        ),
    ],
)
def test_links_without_broadcast_are_used_only_when_pinned(interface: Interface, reason: str) -> None:
    assert verdict(interface) == Candidate(interface, is_used=False, reason=reason)
    assert verdict(interface, interface.name).is_used


def test_uses_loopback_only_when_pinned_by_name_or_address() -> None:
    assert not verdict(LOOPBACK).is_used
    assert verdict(LOOPBACK, "lo").is_used
    assert verdict(LOOPBACK, "127.0.0.1").is_used
    assert LOOPBACK.broadcast == "127.255.255.255"


def test_pins_leave_the_others_out() -> None:
    rows = [row("eth0", "10.0.0.1"), row("eth1", "10.1.0.1", index=8), LOOPBACK]
    assert [candidate.is_used for candidate in choose(rows, ["eth1", "lo"])] == [False, True, True]


def test_pins_one_of_several_addresses() -> None:
    rows = [row("eth0", "10.0.0.1"), row("eth0", "10.1.0.1")]
    assert [candidate.is_used for candidate in choose(rows, ["10.1.0.1"])] == [False, True]


def test_uses_every_network_of_an_interface_once() -> None:
    rows = [row("eth0", "10.0.0.1"), row("eth0", "10.0.0.2"), row("eth0", "10.1.0.1")]
    assert [candidate.is_used for candidate in choose(rows)] == [True, False, True]
    assert "same network" in choose(rows)[1].reason
    assert choose(rows, ["eth0"])[0].is_used


def test_two_interfaces_in_one_network_are_both_used() -> None:
    rows = [row("eth0", "10.0.0.1"), row("wlan0", "10.0.0.2", index=8)]
    assert all(candidate.is_used for candidate in choose(rows))


@pytest.mark.parametrize("pin", ["eth7", "10.9.9.9", ""])
def test_an_unknown_pin_error_lists_the_interfaces(machine, pin: str) -> None:
    machine(LOOPBACK, row("eth0", "10.0.0.1"), row("eth1"))
    with pytest.raises(InterfaceError) as caught:
        usable_interfaces([pin])
    assert "lo (127.0.0.1), eth0 (10.0.0.1), eth1 (no address)" in str(caught.value)
    assert caught.value.name == pin


def test_having_no_usable_interface_explains_why_and_what_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [LOOPBACK, row("docker0", "172.17.0.1"), row("eth0")]
    monkeypatch.setattr("covey.discovery.interfaces.list_interfaces", lambda: rows)
    with pytest.raises(InterfaceError) as caught:
        usable_interfaces()
    text = str(caught.value)
    assert "docker0 belongs to containers" in text
    assert "eth0 has no IPv4 address" in text
    assert "--interface lo" in text
    assert "\n" not in text


@pytest.mark.parametrize(
    ("address", "prefix", "broadcast"),
    [
        ("10.77.0.1", 24, "10.77.0.255"),
        ("10.77.0.1", 8, "10.255.255.255"),
        ("192.168.1.130", 25, "192.168.1.255"),
        ("10.0.0.1", 30, "10.0.0.3"),
        ("10.0.0.1", 31, ""),
    ],
)
def test_computes_the_directed_broadcast_address(address: str, prefix: int, broadcast: str) -> None:
    assert row("eth0", address, prefix).broadcast == broadcast


def test_recognizes_ipv6_link_local_addresses() -> None:
    assert row("eth0", "fe80::1", 64, family=6).is_link_local
    assert not row("eth0", "fd00::1", 64, family=6).is_link_local
    assert row("eth0", "fe80::1", 64, family=6).broadcast == ""


LINK_LOCAL = row("eth0", "fe80::1", 64, family=6)


def test_ipv6_is_used_only_where_ipv4_is_missing_unless_requested() -> None:
    both = [row("eth0", "10.0.0.1"), LINK_LOCAL, row("eth0", "fd00::1", 64, family=6)]
    assert [candidate.is_used for candidate in choose(both)] == [True, False, False]
    assert [candidate.is_used for candidate in choose(both, ipv6=True)] == [True, True, False]
    assert [candidate.is_used for candidate in choose(both, ["fe80::1"])] == [False, True, False]
    assert choose([LINK_LOCAL]) == [Candidate(LINK_LOCAL, True, "is up and can multicast")]
    assert not choose([LINK_LOCAL], ipv6=False)[0].is_used


def test_a_global_ipv6_address_selects_the_link_local_one_of_its_interface() -> None:
    rows = [LINK_LOCAL, row("eth0", "fd00::1", 64, family=6), row("eth1", "fe80::1", 64, family=6, index=8)]
    assert [candidate.is_used for candidate in choose(rows, ["fd00::1"])] == [True, False, False]
    assert [candidate.is_used for candidate in choose(rows, ["fe80::1%eth1"])] == [False, False, True]


def test_link_local_and_loopback_addresses_are_not_routable(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [
        LOOPBACK,
        row("docker0", "172.17.0.1", index=5),
        row("eth0", "fd00::1", 64, family=6),
        LINK_LOCAL,
        row("eth0", "10.0.0.1", 32, label="eth0:1"),
    ]
    monkeypatch.setattr("covey.discovery.interfaces.list_interfaces", lambda: rows)
    assert routable_addresses() == (["10.0.0.1", "fd00::1"], ["172.17.0.1"])
    assert routable_addresses(["eth0:1"]) == (["10.0.0.1"], [])
    assert routable_addresses(["lo"]) == (["127.0.0.1"], [])


def test_finds_the_loopback_of_this_host() -> None:
    found = [interface for interface in list_interfaces() if interface.address == "127.0.0.1"]
    assert [interface.name for interface in found] == ["lo"]
    assert found[0].has(Flag.LOOPBACK)
    assert found[0].hardware == Hardware.LOOPBACK
    assert found[0].prefix_length == 8


@pytest.mark.parametrize("other", [row("wlan0", flags=0, index=8), row("wlan0", index=8)])
def test_a_pinned_interface_is_used_while_another_is_unavailable(machine, other) -> None:
    machine(row("eth0", "10.0.0.1"), other)
    assert [one.name for one in usable_interfaces(["wlan0", "eth0"])] == ["eth0"]
    assert [problem.name for problem in check_pins(["wlan0", "eth0", "10.9.9.9"])] == ["wlan0", "10.9.9.9"]


def test_an_unknown_name_is_an_error_at_the_start_but_not_later(machine) -> None:
    machine(row("eth0", "10.0.0.1"), row("wlan0", flags=0, index=8))
    with pytest.raises(InterfaceError, match=r"usb0.*no such interface"):
        check_pins(["eth0", "wlan0", "usb0"])
    assert [one.name for one in usable_interfaces(["eth0", "usb0"])] == ["eth0"]


def test_an_error_names_few_of_many_interfaces(machine) -> None:
    machine(*(row(f"veth{number}", index=number) for number in range(500)), row("eth0", "10.0.0.1"))
    with pytest.raises(InterfaceError, match=r"available: eth0 .* and 489 more$"):
        check_pins(["eht0"])


@pytest.mark.parametrize(
    ("addresses", "used"),
    [
        ("10.0.0.0/31", "10.0.0.0"),
        ("10.0.0.1/32", "10.0.0.1 fe80::1"),
        ("10.0.0.1/32 10.0.0.2/32", "10.0.0.1 fe80::1"),
        ("10.0.0.9/32 10.0.0.1/24", "10.0.0.1"),
        ("169.254.1.1/16", "169.254.1.1 fe80::1"),
        ("169.254.1.1/16 10.0.0.1/24", "169.254.1.1 10.0.0.1"),
    ],
)
def test_ipv6_is_also_used_if_ipv4_may_not_reach_the_neighbours(addresses: str, used: str) -> None:
    rows = [row("eth0", one.partition("/")[0], int(one.partition("/")[2])) for one in addresses.split()]
    assert [one.interface.address for one in choose([*rows, LINK_LOCAL]) if one.is_used] == used.split()
