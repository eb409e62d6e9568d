"""Lists Linux network interfaces over netlink, or through ioctls in a sandbox that forbids netlink."""

from __future__ import annotations

import array
import fcntl
import os
import socket
import sys
from collections.abc import Iterator
from struct import Struct, calcsize

from covey.errors import ProtocolError
from covey.values import Value

from .interface import Hardware, Interface
from .netlink import RTM_GETADDR, RTM_GETLINK, attributes, dump

assert sys.platform != "win32"

_LINK_HEAD = Struct("=2xHiH6x")
"""Hardware type, interface index and flags (ifinfomsg, rtnetlink(7))."""
_ADDRESS_HEAD = Struct("=BB2xI")
"""Family, prefix length and interface index (ifaddrmsg)."""
_IFLA_NAME = 3
_IFLA_MASTER = 10
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFLA_INFO_SLAVE_KIND = 4
_IFLA_LINK = 5
_IFLA_LINK_NETNSID = 37
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_LABEL = 3
_TRIVIAL_LINK_COUNT = 2
"""With only loopback and one NIC there is nothing to choose from, so interface kinds are not looked up."""

_SIOCGIFCONF = 0x8912
_SIOCGIFFLAGS = 0x8913
_SIOCGIFNETMASK = 0x891B
_SIOCGIFHWADDR = 0x8927
_NAME_SIZE = 16
_RESULT = slice(16, 18)
_ADDRESS = slice(20, 24)
"""In `struct ifreq` (netdevice(7)): the name's length, and the positions of a 16-bit result and an IPv4 address."""
_IFREQ_SIZE = calcsize("@16sLLHBBB0L")
"""Size of `struct ifreq`, whose largest member is a `struct ifmap`."""
_IFCONF = Struct("@iP")
"""Length and address of a list of requests (`struct ifconf`)."""
_MAX_LISTED = 4096
_IPV6_ADDRESSES = "/proc/net/if_inet6"
_SYSFS = "/sys/class/net"
_VIRTUAL_LINKS = ("veth", "netkit", "dummy")
_AGGREGATES = ("bridge", "bond", "team")


class Device(Value):
    """A network device and its place in a stack of devices, such as a VLAN on a bond of two cards."""

    name: str
    index: int
    kind: str = ""
    """`bridge`, `vlan`, `veth` ...; empty for hardware."""
    master: int = 0
    """Index of the bridge or bond that it is a port of; 0 if none."""
    parent: int = 0
    """Index of the device that carries its frames; 0 if none, or if that is in another network namespace."""


def list_links() -> list[Interface]:
    """Return every interface of this network namespace, IPv4 addresses first."""
    try:
        return _query_netlink()
    except (OSError, ProtocolError):
        return sorted(_query_ioctls(), key=lambda row: (row.index, row.family))


def _query_netlink() -> list[Interface]:
    addresses: dict[int, list[tuple[int, str, int, str]]] = {}
    for body in dump(RTM_GETADDR):
        family, prefix, index = _ADDRESS_HEAD.unpack_from(body)
        if family in (socket.AF_INET, socket.AF_INET6):
            attrs = attributes(body[_ADDRESS_HEAD.size :])
            address = socket.inet_ntop(family, attrs.get(_IFA_LOCAL) or attrs[_IFA_ADDRESS])
            version = 4 if family == socket.AF_INET else 6
            addresses.setdefault(index, []).append((version, address, prefix, _text(attrs, _IFA_LABEL)))
    links = {}
    for body in dump(RTM_GETLINK):
        hardware, index, flags = _LINK_HEAD.unpack_from(body)
        links[index] = hardware, flags, attributes(body[_LINK_HEAD.size :])
    names = {index: _text(attrs, _IFLA_NAME) for index, (_, _, attrs) in links.items()}
    ports: dict[int, list[str]] = {}
    for index, (_, _, attrs) in links.items():
        ports.setdefault(_number(attrs, _IFLA_MASTER), []).append(names[index])
    rows = []
    for index, (hardware, flags, attrs) in links.items():
        info = attributes(attrs.get(_IFLA_LINKINFO, b"")) if len(links) > _TRIVIAL_LINK_COUNT else {}
        for version, address, prefix, label in sorted(addresses.get(index, [(4, "", 0, "")]), key=_family):
            rows.append(
                Interface(
                    names[index],
                    index,
                    flags,
                    hardware,
                    version,
                    address,
                    prefix,
                    kind=_text(info, _IFLA_INFO_KIND),
                    part_of=_text(info, _IFLA_INFO_SLAVE_KIND),
                    ports=tuple(ports.get(index, ())),
                    label=label,
                )
            )
    return rows


def _family(row: tuple[int, str, int, str]) -> int:
    return row[0]


def _number(attrs: dict[int, bytes], kind: int) -> int:
    return int.from_bytes(attrs.get(kind, b""), sys.byteorder)


def _text(attrs: dict[int, bytes], kind: int) -> str:
    return attrs.get(kind, b"").rstrip(b"\0").decode("ascii", "replace")


def _query_ioctls() -> Iterator[Interface]:
    """Yield the addresses of all interfaces, without their kinds."""
    buffer = array.array("B", bytes(_MAX_LISTED * _IFREQ_SIZE))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        listed = fcntl.ioctl(sock, _SIOCGIFCONF, _IFCONF.pack(len(buffer), buffer.buffer_info()[0]))
        for at in range(0, _IFCONF.unpack(listed)[0], _IFREQ_SIZE):
            request = buffer[at : at + _IFREQ_SIZE].tobytes()
            label = request[:_NAME_SIZE].partition(b"\0")[0].decode("ascii", "replace")
            address = socket.inet_ntoa(request[_ADDRESS])
            mask = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFNETMASK, request)[_ADDRESS])
            yield _interface(sock, label, 4, address, mask.bit_count())
        for line in _ipv6_addresses():
            raw, _, prefix_length, _, _, name = line.split()
            address = socket.inet_ntop(socket.AF_INET6, bytes.fromhex(raw))
            yield _interface(sock, name, 6, address, int(prefix_length, 16))


def _ipv6_addresses() -> list[str]:
    try:
        with open(_IPV6_ADDRESSES, encoding="ascii", errors="replace") as lines:
            return list(lines)
    except OSError:  # Android hides the file, other sandboxes all of /proc
        return []


def _interface(sock: socket.socket, label: str, family: int, address: str, prefix_length: int) -> Interface:
    """Return an interface with the details that ioctls on any socket provide."""
    name = label.partition(":")[0]
    request = name.encode().ljust(_IFREQ_SIZE, b"\0")
    flags = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFFLAGS, request)[_RESULT], sys.byteorder)
    try:
        hardware = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFHWADDR, request)[_RESULT], sys.byteorder)
    except OSError:  # Android hides this from all programs
        hardware = Hardware.ETHERNET
    index = socket.if_nametoindex(name)
    return Interface(name, index, flags, hardware, family, address, prefix_length, label=label)


def list_devices() -> list[Device]:
    """Return the devices of this network namespace. Raises OSError or ProtocolError if netlink fails."""
    devices = []
    for body in dump(RTM_GETLINK):
        index = _LINK_HEAD.unpack_from(body)[1]
        attrs = attributes(body[_LINK_HEAD.size :])
        kind = _text(attributes(attrs.get(_IFLA_LINKINFO, b"")), _IFLA_INFO_KIND)
        has_parent = _IFLA_LINK_NETNSID not in attrs and kind not in _VIRTUAL_LINKS
        parent = _number(attrs, _IFLA_LINK) if has_parent else 0
        devices.append(Device(_text(attrs, _IFLA_NAME), index, kind, _number(attrs, _IFLA_MASTER), parent))
    return devices


def uses_wifi(interface: Interface) -> bool | None:
    """Return whether an interface or any device below it is Wi-Fi; None if unknown."""
    try:
        devices = list_devices()
    except (OSError, ProtocolError):
        devices = []
    unlisted = Device(interface.name, interface.index)
    device = next((listed for listed in devices if listed.index == interface.index), unlisted)
    return _uses_wifi(device, devices)


def _uses_wifi(device: Device, devices: list[Device]) -> bool | None:
    in_sysfs = _is_wifi_in_sysfs(device)
    if in_sysfs:
        return True
    others = [other for other in devices if other is not device]
    # A tap device in a bridge leads to a virtual machine. On its own it is a VPN over an unknown network.
    ports = [other for other in others if other.master == device.index and other.kind != "tun"]
    below = ports + [other for other in others if other.index == device.parent]
    if below or device.kind in _AGGREGATES:
        answers = {_uses_wifi(lower, others) for lower in below}
        if True in answers:
            return True
        return None if None in answers else False
    if device.kind:
        return False if device.kind in _VIRTUAL_LINKS else None
    if in_sysfs is None and device.name.startswith("wl"):
        return True
    return in_sysfs


def _is_wifi_in_sysfs(device: Device) -> bool | None:
    """Return None if sysfs does not describe the device: it shows the network namespace that mounted it."""
    folder = f"{_SYSFS}/{device.name}"
    try:
        entries = os.listdir(folder)
        if "ifindex" in entries:
            with open(f"{folder}/ifindex", encoding="ascii") as index:
                if index.read().strip() != str(device.index):
                    return None
    except OSError:
        return None
    return "phy80211" in entries or "wireless" in entries
