"""Works out where each interface leads: to a LAN, through a tunnel, or only to this machine's containers. No I/O.

Linux reports each device's kind, its master and its routes. Names decide only where that is not enough: on other
systems, for Open vSwitch and some hypervisors, and for a veth that is no port of a bridge.
"""

import enum
from collections.abc import Iterable

from covey.system.interface_record import Flag, Hardware, Interface


class Role(enum.Enum):
    """Where an interface leads. Each value says why it is used only if it is selected."""

    LAN = ""
    LOOPBACK = "is the loopback, used only when selected"
    TUNNEL = "is a tunnel"
    INNER = "belongs to containers or virtual machines"
    DUMMY = "is a dummy interface"
    EMPTY_BRIDGE = "is a bridge without ports"


_TUNNEL_KINDS = frozenset(
    (
        *("tun", "wireguard", "ovpn", "ovpn-dco", "ppp", "xfrm", "vxlan", "geneve", "gtp", "l2tp", "l2tpeth"),
        *(
            "gre",
            "gretap",
            "erspan",
            "ip6gre",
            "ip6gretap",
            "ip6erspan",
            "ipip",
            "ip6tnl",
            "sit",
            "vti",
            "vti6",
        ),
    )
)
_TUNNEL_HARDWARE = frozenset(
    (
        Hardware.PPP,
        Hardware.TUNNEL,
        Hardware.TUNNEL6,
        Hardware.SIT,
        Hardware.GRE,
        Hardware.GRE6,
        Hardware.NONE,
    )
)
_DUMMY_KINDS = ("dummy", "ifb")
_GUEST_KINDS = ("macvtap", "ipvtap")
"""Devices that give a virtual machine access to a card."""
_PAIR_KINDS = ("veth", "netkit")
_STACKED_KINDS = ("vlan", "macvlan", "ipvlan")
"""Devices that lead wherever their parent does."""

# These are not regular expressions, because compiling them would slow down every short command.
_HYPERVISOR_NAMES = ("vmnet", "vboxnet")
"""The drivers of VMware and VirtualBox report no kind, so their devices look like cards."""
_SWITCH_NAMES = ("ovs-", "ovn-", "br-int", "br-tun", "antrea-", "tun", "tap")
"""Open vSwitch's devices for guests. The kernel does not know how that switch connects its ports."""
_GUEST_NAMES = (
    *_HYPERVISOR_NAMES,
    *("docker", "veth", "virbr", "lxc", "lxd", "incusbr", "cni", "podman", "fwpr", "fwln"),
    *("flannel", "cali", "cilium", "kube-", "nodelocaldns", "weave", "ovs-", "genev_", "dummy"),
    *("eni", "gke", "azv"),  # The Kubernetes services of Amazon, Google and Microsoft use these.
    *("vEthernet", "VirtualBox Host-Only", "Hyper-V Virtual Ethernet"),
    *("VMware Network Adapter", "VMware Virtual Ethernet Adapter"),
)
"""Prefixes of the names of devices for containers and virtual machines; the last ones are for Windows."""
_GUEST_STEMS = ("vnet", "cbr", "ifb")
_TUNNEL_NAMES = ("utun", "tailscale", "zt", "nordlynx", "proton", "wg")
_TUNNEL_STEMS = ("tun", "tap", "ppp", "gre", "gretap", "erspan", "l2tpeth", "vxlan", "feth", "sit", "ham")
"""Stems also begin ordinary names, such as `green0`, so they count only if just a number follows."""
_DOCKER_NETWORK = "br-"
_DOCKER_ID_LENGTH = 12


def roles_of(rows: Iterable[Interface]) -> dict[str, Role]:
    """Return the role of each interface, by name."""
    return _Topology(rows).roles()


class _Topology:
    def __init__(self, rows: Iterable[Interface]) -> None:
        self._devices: dict[str, Interface] = {}
        self._with_ipv4: set[str] = set()
        for row in rows:
            self._devices.setdefault(row.name, row)
            if row.family == 4 and row.address:
                self._with_ipv4.add(row.name)
        self._has_card = any(
            device.kind == "" and device.hardware == Hardware.ETHERNET for device in self._devices.values()
        )
        has_loopback = any(device.has(Flag.LOOPBACK) for device in self._devices.values())
        self._has_one_link = has_loopback and len(self._devices) == 2
        self._roles: dict[str, Role] = {}

    def roles(self) -> dict[str, Role]:
        return {name: self._role(name) for name in self._devices}

    def _role(self, name: str) -> Role:
        if name not in self._roles:
            self._roles[name] = Role.LAN  # This ends a cycle, which a list read during a change may contain.
            self._roles[name] = self._decide(self._devices[name])
        return self._roles[name]

    def _decide(self, device: Interface) -> Role:
        if device.has(Flag.LOOPBACK):
            return Role.LOOPBACK
        if _is_tunnel(device, is_only_link=self._has_one_link):
            return Role.TUNNEL
        if device.kind in _DUMMY_KINDS:
            return Role.DUMMY
        if device.kind in _STACKED_KINDS and device.parent in self._devices:
            below = self._role(device.parent)
            return Role.LAN if device.has_gateway and below is not Role.TUNNEL else below
        if device.has_gateway:
            return Role.LAN
        if device.kind == "bridge" and not device.ports:
            return Role.INNER if _has_guest_name(device.name) else Role.EMPTY_BRIDGE
        return Role.INNER if self._leads_to_guests(device) else Role.LAN

    def _leads_to_guests(self, device: Interface) -> bool:
        """Decide for a device without a default route."""
        if device.kind is None:
            return _has_guest_name(device.name) or _has_guest_name(device.label)
        if device.kind in _PAIR_KINDS:
            return self._is_host_end(device)
        if device.kind == "bridge":
            return not any(map(self._is_uplink, device.ports))
        if device.kind == "openvswitch":
            return device.name.startswith(_SWITCH_NAMES)
        if device.kind == "":
            return device.name.startswith(_HYPERVISOR_NAMES)
        return device.kind in _GUEST_KINDS

    def _is_host_end(self, device: Interface) -> bool:
        """Whether a veth leads to a container. Inside a container, one that leads out looks just the same."""
        if _has_guest_name(device.name):
            return True
        if device.part_of:
            return self._has_card
        has_other_end_here = device.parent in self._devices
        return has_other_end_here and device.name not in self._with_ipv4

    def _is_uplink(self, port: str) -> bool:
        """Whether a bridge reaches other machines through a port. A tap device there leads to a virtual machine."""
        if port not in self._devices or self._devices[port].kind == "tun":
            return False
        return self._role(port) in (Role.LAN, Role.TUNNEL)


def _is_tunnel(device: Interface, *, is_only_link: bool) -> bool:
    has_tunnel_kind = device.kind in _TUNNEL_KINDS
    # A VPN needs another link to carry it. Without one, a tap or VXLAN device is how a sandbox gets its LAN.
    may_replace_card = has_tunnel_kind and is_only_link
    if device.kind is not None and not may_replace_card:
        return has_tunnel_kind or device.hardware in _TUNNEL_HARDWARE
    # A VPN that carries Ethernet frames looks like a card.
    has_tunnel_name = device.name.startswith(_TUNNEL_NAMES) or _stem(device.name) in _TUNNEL_STEMS
    return has_tunnel_name or device.hardware in _TUNNEL_HARDWARE


def _has_guest_name(name: str) -> bool:
    is_docker_network = (
        name.startswith(_DOCKER_NETWORK) and len(name) == len(_DOCKER_NETWORK) + _DOCKER_ID_LENGTH
    )
    return is_docker_network or name.startswith(_GUEST_NAMES) or _stem(name) in _GUEST_STEMS


def _stem(name: str) -> str:
    """Return a name without its final number, or an empty string if it has none."""
    return name.rstrip("0123456789") if name[-1:].isdigit() else ""
