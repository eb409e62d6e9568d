import sys

import pytest
from msgspec.structs import replace

from covey.system import linux_devices
from covey.system.interface_lookup import is_wireless
from covey.system.interface_record import Flag, Hardware, Interface
from covey.system.linux_devices import Device, describe, is_radio

DEVICES = [
    Device("eth0", 2),
    Device("radio", 3),
    Device("vlan-wired", 4, "vlan", parent=2),
    Device("vlan-radio", 5, "vlan", parent=3),
    Device("eth1", 6, master=8),
    Device("backup", 7, master=8),
    Device("bond0", 8, "bond"),
    Device("vlan-bond", 9, "vlan", master=10, parent=8),
    Device("br-radio", 10, "bridge"),
    Device("eth2", 11, master=13),
    Device("vnet0", 12, "tun", master=13),
    Device("br-wired", 13, "bridge"),
    Device("br-empty", 14, "bridge"),
    Device("vpn", 15, "tun"),
    Device("container", 16, "veth"),
    Device("macvlan-of-host", 17, "macvlan"),
    Device("hidden", 18),
    Device("wlan9", 19),
    Device("namesake", 20),
]
IN_SYSFS = {"eth0": 2, "radio": 3, "eth1": 6, "backup": 7, "eth2": 11, "namesake": 99, "container": 98}
RADIOS = ("radio", "backup", "namesake", "container")


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ("radio vlan-radio bond0 vlan-bond br-radio wlan9", True),
        ("eth0 eth1 vlan-wired br-wired br-empty container", False),
        ("vpn macvlan-of-host hidden namesake", None),
    ],
)
def test_wifi_is_found_below_bridges_bonds_and_vlans(names, expected, tmp_path, monkeypatch) -> None:
    for name, index in IN_SYSFS.items():
        (tmp_path / name / ("phy80211" if name in RADIOS else "queues")).mkdir(parents=True)
        (tmp_path / name / "ifindex").write_text(f"{index}\n")
    monkeypatch.setattr(linux_devices, "_SYSFS", str(tmp_path))
    devices = {one.index: replace(one, is_radio=is_radio(one.name, one.index, one.kind)) for one in DEVICES}
    answers = {row.name: row.is_wifi for row in describe(devices, []) if row.name in names.split()}
    assert answers == dict.fromkeys(names.split(), expected)


def test_wifi_is_unknown_on_other_systems() -> None:
    assert is_wireless(Interface("en0", 4, Flag.UP, Hardware.ETHERNET)) is None


@pytest.mark.lan
def test_a_real_bridge_is_wireless_if_one_of_its_ports_is(lan) -> None:
    (host,) = lan(1).hosts
    host.add_interface("eth1", "10.78.0.1/24")
    host.shell("ip link add br0 type bridge\nip link set eth1 master br0")
    host.pretend_wireless("eth1")
    program = (
        "from covey.system.interface_lookup import *\n"
        "print(*sorted({f'{row.name}={is_wireless(row)}' for row in list_interfaces()}))"
    )
    answers = host.run_sync([sys.executable, "-c", program]).output.split()
    assert {"br0=True", "eth0=False", "eth1=True", "lo=False"} <= set(answers)
