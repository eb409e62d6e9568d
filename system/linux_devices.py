"""Linux's network devices and their addresses, as netlink describes them (rtnetlink(7))."""

import os
import socket
import struct
from collections.abc import Collection, Mapping

from covey.errors import ProtocolError
from covey.util.values import Value

from .interface_record import Hardware, Interface
from .netlink import RTM_DELADDR, RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK, attributes, integer

_LINK_HEAD = struct.Struct("=BxHiI4x")
"""Family, hardware type, interface index and flags (ifinfomsg)."""
_ADDRESS_HEAD = struct.Struct("=BBBxI")
"""Family, prefix length, flags and interface index (ifaddrmsg)."""
_IFLA_NAME = 3
_IFLA_LINK = 5
_IFLA_MASTER = 10
_IFLA_WIRELESS = 11
_IFLA_LINKINFO = 18
_IFLA_LINK_NETNSID = 37
_IFLA_INFO_KIND = 1
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_LABEL = 3
_IFA_BROADCAST = 4
_TEMPORARY = 0x01
_OPTIMISTIC = 0x04
_DEPRECATED = 0x20
_TENTATIVE = 0x40
"""IFA_F_* in linux/if_addr.h."""
_SYSFS = "/sys/class/net"
_WITHOUT_CARRIER = ("veth", "netkit", "dummy")
"""Kinds of devices whose frames no other device carries."""
_AGGREGATES = ("bridge", "bond", "team")


class Device(Value, gc=False):
    """A network device and its place in a stack of devices, such as a VLAN on a bond of two cards."""

    name: str
    index: int
    kind: str = ""
    """`bridge`, `vlan`, `veth` ...; empty for hardware."""
    master: int = 0
    """Index of the bridge or bond that it is a port of; 0 if none."""
    parent: int = 0
    """Index of the device that carries its frames, or of a veth's other end; 0 if there is none in this namespace."""
    flags: int = 0
    hardware: int = Hardware.ETHERNET
    is_radio: bool | None = None
    """Whether this very device is Wi-Fi; None if unknown."""


class Address(Value, gc=False):
    """An address of a device. The fields other than `index` and `peer` are as in `Interface`."""

    index: int
    family: int = 4
    address: str = ""
    prefix_length: int = 0
    peer: bytes = b""
    label: str = ""
    configured_broadcast: str = ""
    is_tentative: bool = False
    is_temporary: bool = False

    @property
    def key(self) -> tuple[object, ...]:
        """What distinguishes it from the other addresses."""
        return self.index, self.address, self.prefix_length, self.peer


def decode(kind: int, body: bytes) -> Device | Address | None:
    """Decode a netlink message; None if it describes neither a device nor an address.

    Raises:
        ProtocolError: it is malformed.
    """
    try:
        if kind in (RTM_NEWLINK, RTM_DELLINK):
            return _decode_device(body)
        if kind in (RTM_NEWADDR, RTM_DELADDR):
            return _decode_address(body)
    except (struct.error, KeyError, ValueError) as error:
        raise ProtocolError(f"malformed netlink message of type {kind}: {error}") from error
    return None


def _decode_device(body: bytes) -> Device | None:
    """Decode a message about a link; None if it is only an event of Wi-Fi, or a bridge's view of its port."""
    family, hardware, index, flags = _LINK_HEAD.unpack_from(body)
    if family != socket.AF_UNSPEC:
        return None
    fields = attributes(body[_LINK_HEAD.size :])
    if _IFLA_WIRELESS in fields:
        return None
    name = _text(fields, _IFLA_NAME)
    kind = _text(attributes(fields.get(_IFLA_LINKINFO, b"")), _IFLA_INFO_KIND)
    parent = 0 if _IFLA_LINK_NETNSID in fields else integer(fields, _IFLA_LINK)
    master = integer(fields, _IFLA_MASTER)
    return Device(name, index, kind, master, parent, flags, hardware, is_radio(name, index, kind))


def _decode_address(body: bytes) -> Address | None:
    """Decode a message about an address; None if it is not one of IP."""
    family, prefix_length, flags, index = _ADDRESS_HEAD.unpack_from(body)
    if family not in (socket.AF_INET, socket.AF_INET6):
        return None
    fields = attributes(body[_ADDRESS_HEAD.size :])
    is_ipv6 = family == socket.AF_INET6
    packed = fields.get(_IFA_LOCAL) or fields[_IFA_ADDRESS]
    broadcast = fields.get(_IFA_BROADCAST)
    is_temporary = is_ipv6 and bool(flags & (_TEMPORARY | _DEPRECATED))
    return Address(
        index,
        6 if is_ipv6 else 4,
        socket.inet_ntop(family, packed),
        prefix_length,
        peer=fields.get(_IFA_ADDRESS, b""),
        label=_text(fields, _IFA_LABEL),
        configured_broadcast=socket.inet_ntop(family, broadcast) if broadcast else "",
        is_tentative=flags & (_TENTATIVE | _OPTIMISTIC) == _TENTATIVE,
        is_temporary=is_temporary,
    )


def _text(fields: dict[int, bytes], kind: int) -> str:
    return fields.get(kind, b"").rstrip(b"\0").decode(errors="replace")


def is_radio(name: str, index: int, kind: str = "") -> bool | None:
    """Return whether a device itself is Wi-Fi; None if unknown. Netlink's list of links does not say."""
    folder = f"{_SYSFS}/{name}"
    has_radio = os.access(f"{folder}/phy80211", os.F_OK) or os.access(f"{folder}/wireless", os.F_OK)
    if kind and not has_radio:
        return False if kind in _WITHOUT_CARRIER or kind in _AGGREGATES else None
    try:
        with open(f"{folder}/ifindex", encoding="ascii") as listed:
            # sysfs shows the network namespace that mounted it, where the name may mean another device.
            is_described = listed.read().strip() == str(index)
    except OSError:
        is_described = has_radio
    if is_described:
        return has_radio
    if kind:
        return False if kind in _WITHOUT_CARRIER else None
    return True if name.startswith("wl") else None


def describe(
    devices: Mapping[int, Device],
    addresses: Collection[Address],
    with_default_route: Collection[int] = (),
) -> list[Interface]:
    """Return the rows of devices, which are keyed by index, with IPv4 addresses first."""
    ports: dict[int, list[Device]] = {}
    for device in devices.values():
        ports.setdefault(device.master, []).append(device)
    by_index: dict[int, list[Address]] = {}
    for address in sorted(addresses, key=lambda address: address.family):
        by_index.setdefault(address.index, []).append(address)
    # The notification about the first end of a new veth pair does not name the second.
    other_ends = {
        device.parent: device for device in devices.values() if device.kind == "veth" and device.parent
    }
    wifi = _WifiSearch(devices, ports)
    rows: list[Interface] = []
    for index, device in sorted(devices.items()):
        master = devices.get(device.master)
        parent = devices.get(device.parent) or (other_ends.get(index) if device.kind == "veth" else None)
        port_names = tuple(port.name for port in ports[index]) if index in ports else ()
        rows += [
            Interface(
                device.name,
                index,
                device.flags,
                device.hardware,
                address.family,
                address.address,
                address.prefix_length,
                kind=device.kind,
                part_of=master.kind if master else "",
                ports=port_names,
                parent=parent.name if parent else "",
                label=address.label,
                has_gateway=index in with_default_route,
                is_wifi=wifi.is_used_by(device),
                is_tentative=address.is_tentative,
                is_temporary=address.is_temporary,
                configured_broadcast=address.configured_broadcast,
            )
            for address in by_index.get(index) or [Address(index)]
        ]
    return rows


class _WifiSearch:
    """Finds Wi-Fi below bridges, bonds and VLANs. It visits each device once."""

    def __init__(self, devices: Mapping[int, Device], ports: Mapping[int, list[Device]]) -> None:
        self._devices = devices
        self._ports = ports
        self._answers: dict[int, bool | None] = {}

    def is_used_by(self, device: Device) -> bool | None:
        if device.is_radio or device.kind in _WITHOUT_CARRIER:
            return device.is_radio
        if device.index not in self._answers:
            self._answers[device.index] = device.is_radio  # A device may name itself as its parent.
            # A tap device in a bridge leads to a virtual machine. On its own it is a VPN over an unknown network.
            below = [port for port in self._ports.get(device.index, ()) if port.kind != "tun"]
            if device.parent in self._devices:
                below.append(self._devices[device.parent])
            answers = {self.is_used_by(lower) for lower in below}
            if True in answers:
                self._answers[device.index] = True
            elif answers:
                self._answers[device.index] = None if None in answers else False
        return self._answers[device.index]
