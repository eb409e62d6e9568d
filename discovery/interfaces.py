"""Chooses the interfaces to use, with reasons that `covey interfaces` and the doctor print.

The default is every interface that is up and can broadcast, except container bridges, tunnels and point-to-point links.
*Pins* are the names or addresses given with `--interface`. They can select any interface, although beacons may not
work there.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network

from covey.errors import InterfaceError
from covey.system.interface import Flag, Hardware, Interface
from covey.system.interfaces import list_interfaces
from covey.values import Value

INNER = "belongs to containers or virtual machines"
"""The reason given for skipping a container or VM interface."""
TUNNEL = "is a tunnel"
"""The reason given for skipping a tunnel."""
_LOOPBACK = "127.0.0.1"
_DOWN = "is down"
_NO_ADDRESS = "has no IPv4 address"
_TEMPORARY = _DOWN, _NO_ADDRESS
"""Reasons that may be temporary."""
MUTE = "cannot multicast"
"""Reason for not using an IPv6 address."""
# These are not regular expressions, because compiling them would slow down every short command.
_VIRTUAL_PREFIXES = (
    *("docker", "br-", "veth", "virbr", "vmnet", "vboxnet", "lxc", "lxd", "incusbr", "cni", "podman"),
    *("flannel", "cali", "cilium", "kube-", "nodelocaldns", "weave", "ovs-", "genev_", "dummy", "tap"),
    *("vEthernet", "VirtualBox Host-Only", "Hyper-V Virtual Ethernet"),
    *("VMware Network Adapter", "VMware Virtual Ethernet Adapter"),
)
"""Prefixes of interface names that belong to containers and virtual machines; the last ones are for Windows."""
_REAL_BRIDGE = "br-lan"
"""The LAN bridge of OpenWrt."""
_TUNNEL_PREFIXES = (
    *("tun", "utun", "tap", "wg", "ppp", "tailscale", "zt", "nordlynx", "proton"),
    *("gre", "erspan", "ip6", "ipip", "ip_vti", "vti", "l2tp"),
)
_VIRTUAL_STEMS = ("vnet", "cbr", "ifb")
_TUNNEL_STEMS = ("sit", "ham")
"""These also begin ordinary names, so they count only if just a number follows."""
_TUNNEL_LINKS = (
    *("tun", "wireguard", "ovpn", "ovpn-dco", "ppp", "xfrm", "vxlan", "geneve", "gtp", "l2tp", "gre"),
    *("gretap", "erspan", "ip6gre", "ip6gretap", "ip6erspan", "ipip", "ip6tnl", "sit", "vti", "vti6"),
)
"""Kinds of interfaces that are tunnels."""
_AGGREGATES = frozenset({"bridge", "bond", "team", "openvswitch"})
_TUNNEL_KINDS = frozenset(
    {
        Hardware.PPP,
        Hardware.TUNNEL,
        Hardware.TUNNEL6,
        Hardware.SIT,
        Hardware.GRE,
        Hardware.GRE6,
        Hardware.NONE,
    }
)


class InterfaceUnavailable(InterfaceError):
    """No interface can be used now, but that may change: it is down, or has no address yet."""


class Candidate(Value):
    """An interface, and whether and why it is used."""

    interface: Interface
    is_used: bool
    reason: str
    """A phrase that follows the interface's name, such as `is down`."""


def as_pins(interfaces: str | Sequence[str]) -> tuple[str, ...]:
    """Normalize the application's pins (one, several or none) to a tuple."""
    return (interfaces,) if isinstance(interfaces, str) else tuple(interfaces)


def usable_interfaces(pins: Sequence[str] = (), *, ipv6: bool | None = None) -> list[Interface]:
    """Return the interfaces that discovery uses on this host.

    Args:
        pins: names or addresses; empty for the default.
        ipv6: whether to use link-local IPv6; None: only on interfaces without usable IPv4.

    Raises:
        InterfaceError: a pin is unknown or cannot be used, or no interface is usable.
    """
    candidates = choose(list_interfaces(), pins, ipv6=ipv6)
    used = [candidate.interface for candidate in candidates if candidate.is_used]
    if not used:
        advice = "connect one, or use --interface lo for this host alone"
        raise InterfaceUnavailable("", f"no usable network interface: {_why_unused(candidates)}; {advice}")
    return used


def current_interfaces(pins: Sequence[str] = (), *, ipv6: bool | None = None) -> list[Interface]:
    """Return the interfaces that a node currently uses.

    That is the loopback while there is no network, and none while the pinned interfaces are unavailable.

    Raises:
        InterfaceError: a pin is unknown, or can never be used.
    """
    try:
        return usable_interfaces(pins, ipv6=ipv6)
    except InterfaceUnavailable:
        if pins:
            return []
        return [row for row in list_interfaces() if row.address == _LOOPBACK and row.has(Flag.UP)]


def explain_loopback_only() -> str:
    """Return why a node without pins has fallen back to the loopback."""
    why = _why_unused(choose(list_interfaces()))
    return f"no network interface leads to a LAN ({why}), so beacons reach only this machine's nodes"


def routable_addresses(pins: Sequence[str] = ()) -> tuple[list[str], list[str]]:
    """Return the addresses at which other hosts can reach this one, and the addresses that they probably cannot reach.

    The latter belong to containers, tunnels and the like. Link-local IPv6 addresses are left out, as they are useless
    without the name of an interface. IPv4 comes first.

    Args:
        pins: names or addresses of interfaces to choose from; empty for all.
    """
    preferred: list[str] = []
    others: list[str] = []
    for row in sorted(list_interfaces(), key=lambda row: row.family):
        is_usable = row.address and row.has(Flag.UP) and not row.is_link_local
        if not is_usable or not is_pinned(row, pins):
            continue
        if pins:
            preferred.append(row.address)
        elif not row.has(Flag.LOOPBACK):
            addresses = others if why_skipped(row) else preferred
            addresses.append(row.address)
    return preferred, others


def choose(
    interfaces: Iterable[Interface], pins: Sequence[str] = (), *, ipv6: bool | None = None
) -> list[Candidate]:
    """Decide for each interface whether to use it. Raises InterfaceError if a pin is unknown, or cannot be used."""
    rows = list(interfaces)
    selected = [_on_link(pin, rows) for pin in pins]
    candidates = _without_duplicates(_classify(row, selected) for row in rows)
    candidates = _with_ipv6(candidates, ipv6=ipv6)
    for pin, name in zip(pins, selected, strict=True):
        matches = [candidate for candidate in candidates if _is_named(candidate.interface, name)]
        if not matches:
            from covey.transports.lookup import numeric_family  # imported here, as only errors need it

            # An address may be assigned later, by DHCP for example; an unknown name is a typo.
            kind = InterfaceUnavailable if numeric_family(pin) else InterfaceError
            raise kind(pin, f"no such interface or address; available: {_describe_all(rows)}")
        if not any(candidate.is_used or candidate.reason == _DUPLICATE for candidate in matches):
            is_temporary = any(candidate.reason in _TEMPORARY for candidate in matches)
            kind = InterfaceUnavailable if is_temporary else InterfaceError
            raise kind(pin, f"cannot be used: {_reasons(matches)}")
    return candidates


def _on_link(pin: str, rows: Iterable[Interface]) -> str:
    """Return the pin to use for beacons: for a global IPv6 address, the link-local one of its interface."""
    if ":" in pin:
        names = [row.name for row in rows if row.address == pin and not row.is_link_local]
        for row in rows:
            if row.is_link_local and row.name in names:
                return f"{row.address}%{row.name}"
    return pin


_DUPLICATE = "has another address in the same network, which is used"


def _without_duplicates(candidates: Iterable[Candidate]) -> list[Candidate]:
    """Keep one address per interface and network, as a second one would make each node appear twice."""
    seen: set[tuple[int, IPv4Network]] = set()
    kept: list[Candidate] = []
    for candidate in candidates:
        interface = candidate.interface
        if candidate.is_used and interface.family == 4:
            key = (interface.index, interface.network)
            if key in seen:
                candidate = Candidate(interface, is_used=False, reason=_DUPLICATE)
            seen.add(key)
        kept.append(candidate)
    return kept


def _with_ipv6(candidates: Iterable[Candidate], *, ipv6: bool | None) -> list[Candidate]:
    """Exclude IPv6 if it is disabled, or not needed alongside IPv4."""
    result = list(candidates)
    if ipv6:
        return result
    has_ipv4 = {
        candidate.interface.index
        for candidate in result
        if candidate.is_used and candidate.interface.family == 4
    }
    for position, candidate in enumerate(result):
        interface = candidate.interface
        if not candidate.is_used or interface.family == 4:
            continue
        if ipv6 is False:
            result[position] = Candidate(interface, is_used=False, reason="is disabled")
        elif interface.index in has_ipv4:
            result[position] = Candidate(interface, is_used=False, reason="is not needed alongside IPv4")
    return result


def _classify(interface: Interface, pins: Sequence[str]) -> Candidate:
    """Decide whether to use one row, and give the reason."""
    if not is_pinned(interface, pins):
        return Candidate(interface, is_used=False, reason="was not selected")
    problem = _why_unusable(interface)
    if not problem and not pins:
        problem = _has_no_broadcast(interface) or why_skipped(interface)
    if problem:
        return Candidate(interface, is_used=False, reason=problem)
    reason = "is up and can broadcast" if interface.family == 4 else "is up and can multicast"
    return Candidate(interface, is_used=True, reason="was selected" if pins else reason)


def _why_unusable(interface: Interface) -> str:
    """Return why the interface can never be used, even if selected, or an empty string."""
    if not interface.has(Flag.UP):
        return _DOWN
    if interface.part_of in _AGGREGATES:
        return f"is part of a {interface.part_of}"
    if not interface.address:
        return _NO_ADDRESS
    if interface.family == 6:
        return _why_unusable_ipv6(interface)
    return ""


def _why_unusable_ipv6(interface: Interface) -> str:
    if not interface.is_link_local:
        return "is not needed: beacons use the link-local address"
    return "" if interface.has(Flag.MULTICAST) else MUTE


def _has_no_broadcast(interface: Interface) -> str:
    """Return why broadcast does not work there, or an empty string."""
    if interface.family == 6 or interface.has(Flag.LOOPBACK):
        return ""
    if interface.has(Flag.POINT_TO_POINT) or not interface.has(Flag.BROADCAST):
        return "cannot broadcast (a point-to-point link)"
    return "" if interface.broadcast else f"cannot broadcast (its network is a /{interface.prefix_length})"


def why_skipped(interface: Interface) -> str:
    """Return why an interface is used only if selected, or an empty string."""
    if interface.has(Flag.LOOPBACK):
        return "is the loopback, used only when selected"
    if interface.has(Flag.SLAVE):
        return "is part of a bond"
    if interface.hardware in _TUNNEL_KINDS or interface.kind in _TUNNEL_LINKS:
        return TUNNEL
    if interface.name.startswith(_TUNNEL_PREFIXES) or _stem(interface.name) in _TUNNEL_STEMS:
        return TUNNEL
    if interface.kind == "dummy":
        return "is a dummy interface"
    if interface.name.startswith(_REAL_BRIDGE) or not all(map(_is_virtual, interface.ports)):
        return ""
    if interface.has_gateway:
        return ""  # Hyper-V's external switches, through which Windows itself reaches the network
    if _is_virtual(interface.name) or _is_virtual(interface.label) or interface.ports:
        return INNER
    return "is a bridge without ports" if interface.kind == "bridge" else ""


def _is_virtual(name: str) -> bool:
    return name.startswith(_VIRTUAL_PREFIXES) or _stem(name) in _VIRTUAL_STEMS


def _stem(name: str) -> str:
    """Return a name without its final number, or an empty string if it has none."""
    return name.rstrip("0123456789") if name[-1:].isdigit() else ""


def is_pinned(interface: Interface, pins: Sequence[str]) -> bool:
    """Whether a pin selects this interface."""
    return not pins or any(_is_named(interface, pin) for pin in pins)


def _is_named(interface: Interface, pin: str) -> bool:
    address = interface.address
    name = interface.name
    names = (name, interface.label, address, f"{address}%{name}", f"{address}%{interface.index}")
    return pin in names and pin != ""


def _describe_all(interfaces: Iterable[Interface]) -> str:
    """Return the names of the interfaces, each with its addresses."""
    addresses: dict[str, list[str]] = {}
    for interface in interfaces:
        found = addresses.setdefault(interface.name, [])
        if interface.address:
            found.append(interface.address)
    descriptions = [f"{name} ({' '.join(found) or 'no address'})" for name, found in addresses.items()]
    return ", ".join(descriptions) or "none"


def _reasons(candidates: Iterable[Candidate]) -> str:
    """Return one reason per interface; IPv4 rows take precedence over IPv6 ones."""
    reasons: dict[str, str] = {}
    for candidate in candidates:
        name = candidate.interface.name
        if name not in reasons or candidate.interface.family == 4:
            reasons[name] = candidate.reason
    return ", ".join(f"{name} {reason}" for name, reason in reasons.items())


def _why_unused(candidates: Iterable[Candidate]) -> str:
    others = (candidate for candidate in candidates if not candidate.interface.has(Flag.LOOPBACK))
    return _reasons(others) or "this host has none"
