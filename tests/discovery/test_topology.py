"""The choice of interfaces on the hosts in `hosts.txt`, whose devices pass through their system's reader."""

import sys
from ipaddress import ip_interface
from pathlib import Path

import ifaddr
import pytest

from covey.discovery.interfaces import choose
from covey.system import bsd_interfaces
from covey.system.interface_record import Flag, Hardware
from covey.system.linux_devices import Address, Device, describe

LINK_LOCAL = "fe80::1"


class Line:
    """A device in the table."""

    def __init__(self, index, text):
        description, _, expected = text.partition("->")
        self.index = index
        self.name, self.kind, addresses, *facts = description.split()
        addresses = addresses.replace("ll", f"{LINK_LOCAL}/64").split(",")
        self.addresses = [ip_interface(address) for address in addresses if address != "-"]
        self.facts = dict(fact.partition("=")[::2] for fact in facts)
        self.expected = expected.strip()


def read_hosts():
    hosts = {}
    for line in Path(__file__).with_name("hosts.txt").read_text("utf-8").splitlines():
        text = line.partition("#")[0].strip()
        if text.startswith("["):
            lines = hosts[text.strip("[]")] = []
        elif text:
            lines.append(Line(len(lines) + 1, text))
    return hosts


HOSTS = read_hosts()


def linux_rows(lines):
    indexes = {line.name: line.index for line in lines}
    devices = {}
    for line in lines:
        is_point_to_point = "ptp" in line.facts
        flags = Flag.POINT_TO_POINT if is_point_to_point else Flag.BROADCAST
        devices[line.index] = Device(
            line.name,
            line.index,
            "" if line.kind == "card" else line.kind,
            master=indexes[line.facts["master"]] if "master" in line.facts else 0,
            parent=indexes[line.facts["parent"]] if "parent" in line.facts else 0,
            flags=flags | Flag.MULTICAST | (0 if "down" in line.facts else Flag.UP | Flag.RUNNING),
            hardware=Hardware.NONE if is_point_to_point else Hardware.ETHERNET,
        )
    addresses = [
        Address(line.index, one.version, str(one.ip), one.network.prefixlen)
        for line in lines
        for one in line.addresses
    ]
    return describe(devices, addresses, {line.index for line in lines if "default" in line.facts})


def macos_rows(lines, monkeypatch):
    if sys.platform == "win32":
        pytest.skip("Windows does without netifaces")
    import netifaces

    def adapter(line):
        addresses = [
            ifaddr.IP(
                str(one.ip) if one.version == 4 else (str(one.ip), 0, 0), one.network.prefixlen, line.name
            )
            for one in line.addresses
        ]
        return ifaddr.Adapter(line.name, line.name, addresses, line.index)

    kinds = {"loopback": Flag.LOOPBACK, "ether": Flag.BROADCAST, "peer": Flag.POINT_TO_POINT}
    gateways = [("192.168.1.1", line.name, True) for line in lines if "default" in line.facts]
    monkeypatch.setattr(ifaddr, "get_adapters", lambda **_: map(adapter, lines))
    monkeypatch.setattr(
        bsd_interfaces, "_device_flags", lambda: {line.name: kinds[line.kind] for line in lines}
    )
    monkeypatch.setattr(netifaces, "gateways", lambda: {"default": {}, netifaces.AF_INET: gateways})
    return bsd_interfaces.list_devices()


@pytest.mark.parametrize("host", HOSTS)
def test_each_interface_of_a_realistic_host_is_used_as_expected(host, monkeypatch) -> None:
    lines = HOSTS[host]
    candidates = choose(macos_rows(lines, monkeypatch) if host.startswith("macOS") else linux_rows(lines))
    for line in lines:
        own = [one for one in candidates if one.interface.name == line.name]
        if used := [one.interface.address.replace(LINK_LOCAL, "ll") for one in own if one.is_used]:
            assert " ".join(used) == line.expected, line.name
        else:
            assert line.expected != "ll", line.name
            assert line.expected in own[0].reason, line.name
