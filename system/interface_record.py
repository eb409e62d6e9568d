"""Describes a network interface, in Linux's terms."""

import sys
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, ip_address

from covey.util.values import Value

_MAX_NETWORKS = 4096
"""Parsed networks that are cached. A host has one for each bridge of its containers."""


class Flag:
    """Linux interface flags (IFF_*, linux/if.h), as bits."""

    UP = 0x1
    BROADCAST = 0x2
    LOOPBACK = 0x8
    POINT_TO_POINT = 0x10
    RUNNING = 0x40
    """The link is up: a cable is plugged in, or Wi-Fi is associated."""
    NO_ARP = 0x80
    SLAVE = 0x800
    MULTICAST = 0x1000
    LOWER_UP = 0x10000
    """The link has a carrier. Some Wi-Fi setups pass traffic in the state DORMANT, which never gets `RUNNING`."""


class Hardware:
    """Linux hardware types (ARPHRD_*, linux/if_arp.h)."""

    ETHERNET = 1
    PPP = 512
    TUNNEL = 768
    TUNNEL6 = 769
    LOOPBACK = 772
    SIT = 776
    GRE = 778
    GRE6 = 823
    NONE = 0xFFFE
    """No link layer at all: tun, WireGuard."""


# Each change replaces thousands of these on a large host, which must not set off a full garbage collection.
class Interface(Value, gc=False):
    """One address of one interface; an interface without addresses appears once, with an empty address."""

    name: str
    index: int
    flags: int
    """Combination of `Flag` bits."""
    hardware: int
    """A value of `Hardware`, or another ARPHRD_*."""
    family: int = 4
    """IP version, 4 or 6."""
    address: str = ""
    """Numeric, without zone."""
    prefix_length: int = 0
    kind: str | None = None
    """`bridge`, `veth`, `tun` ...; empty for hardware, and None if the system does not report kinds."""
    part_of: str = ""
    """The kind of its master device, if it has one. A `bridge`, `bond` or `team` receives its packets."""
    ports: tuple[str, ...] = ()
    """Names of the interfaces that are enslaved to this one."""
    label: str = ""
    """An alias: `eth0:1` if ifupdown assigned the address to it, `lo` for the loopback of any system, or what Windows
    calls the adapter."""
    has_gateway: bool = False
    """Whether it has a default route."""
    parent: str = ""
    """The name of the interface that carries its frames, or of a veth's other end, if this host has that."""
    is_wifi: bool | None = None
    """Whether it is Wi-Fi, or is a bridge, bond or VLAN on top of Wi-Fi; None if unknown."""
    is_tentative: bool = False
    """Whether the address cannot be used yet, because IPv6 is checking that it is unique."""
    is_temporary: bool = False
    """Whether the address will soon expire, as IPv6's privacy addresses do."""
    configured_broadcast: str = ""
    """The broadcast address that was configured with the address, and that Zyre uses; empty if unknown."""

    def __eq__(self, other: object) -> bool:
        return self._compared == other._compared if isinstance(other, Interface) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._compared)

    @property
    def _compared(self) -> tuple[object, ...]:
        """The fields for comparison, without those that only some sources fill in."""
        return (
            self.name,
            self.index,
            self.flags,
            self.hardware,
            self.family,
            self.address,
            self.prefix_length,
        )

    @property
    def packed(self) -> bytes:
        """The address in packed form, 4 or 16 bytes."""
        return ip_address(self.address).packed

    @property
    def scoped(self) -> str:
        """The address, with its zone (see `zone_of`) if it is link-local IPv6."""
        zone = self.index if sys.platform == "win32" else self.name
        return f"{self.address}%{zone}" if self.is_link_local else self.address

    def has(self, flag: int) -> bool:
        """Whether this bit of `Flag` is set."""
        return bool(self.flags & flag)

    @property
    def has_carrier(self) -> bool:
        """Whether packets can pass: a cable is plugged in, Wi-Fi is associated, or it is the loopback."""
        return self.has(Flag.RUNNING | Flag.LOWER_UP | Flag.LOOPBACK)

    @property
    def broadcast(self) -> str:
        """The directed broadcast address; empty for IPv6, and if the network is too small for one.

        It is computed from the prefix, as the kernel routes it even if no broadcast address was configured.
        """
        if self.family != 4 or not self.address or self.prefix_length > 30:
            return ""
        return _broadcast(self.address, self.prefix_length)

    @property
    def network(self) -> IPv4Network:
        """The network that contains the address (IPv4)."""
        return _network(self.address, self.prefix_length)

    def reaches(self, address: str) -> bool:
        """Whether an IPv4 address is in this (IPv4) network."""
        return IPv4Address(address) in self.network

    @property
    def is_self_assigned(self) -> bool:
        """Whether the address is link-local IPv4, which a machine takes if no DHCP server answers."""
        return self.address.startswith("169.254.")

    @property
    def is_link_local(self) -> bool:
        """Whether the address is link-local IPv6."""
        return self.family == 6 and self.address[:3].lower() in ("fe8", "fe9", "fea", "feb")


@lru_cache(_MAX_NETWORKS)
def _network(address: str, prefix_length: int) -> IPv4Network:
    return IPv4Network((address, prefix_length), strict=False)


@lru_cache(_MAX_NETWORKS)
def _broadcast(address: str, prefix_length: int) -> str:
    return str(_network(address, prefix_length).broadcast_address)
