"""Machines with automatic IPv4 addresses (169.254.0.0/16) on several links.

The system routes that whole network through one of them. A datagram can choose its interface, but a connection takes
another link only if its socket is bound to it, at each end whose routes miss it. Strict reverse-path filtering drops
even the datagrams.
"""

from collections.abc import Sequence

from covey.system.interface_lookup import list_interfaces, route_source
from covey.system.interface_record import Interface
from covey.system.ip_state import filters_reverse_paths

from .sighting import Place

_ANY_NEIGHBOUR = "169.254.255.254"
"""An address that no host assigns itself (RFC 3927, section 2.1), so that only the network's route applies to it."""


def is_automatic(host: str) -> bool:
    """Whether a numeric address is in 169.254.0.0/16."""
    return host.startswith("169.254.")


def has_several_links() -> bool:
    """Whether several of this machine's interfaces have automatic addresses."""
    return len({row.index for row in list_interfaces() if row.is_self_assigned}) > 1


def interface_to_bind(place: Place | None) -> str:
    """Return the interface of a neighbour whose automatic address is routed through another one; otherwise empty."""
    if place is None or not is_automatic(place.host) or not place.is_remote:
        return ""
    source = route_source(place.host)
    is_routed = any(row.address == source and row.index == place.index for row in list_interfaces())
    return "" if is_routed else place.interface


def filtered_links(used: Sequence[Interface]) -> tuple[str, ...]:
    """Return the interfaces in use that have no IPv6, and on which packets from automatic addresses are dropped."""
    automatic = [row for row in used if row.is_self_assigned]
    if not automatic:
        return ()
    source = route_source(_ANY_NEIGHBOUR)
    with_ipv6 = {row.index for row in used if row.family == 6}
    unrouted = (row.name for row in automatic if row.address != source and row.index not in with_ipv6)
    return tuple(name for name in unrouted if filters_reverse_paths(name))


def explain_filtered_links(names: Sequence[str]) -> tuple[str, str]:
    """Return the problem of the `filtered_links`, and its remedy."""
    problem = (
        f"the kernel drops the packets of neighbours on {' and '.join(names)}, because it routes automatic addresses "
        "(169.254.x.x) through another interface, and rp_filter is strict"
    )
    return problem, "run `sysctl net.ipv4.conf.all.rp_filter=2`, or enable IPv6 on both ends of these links"
