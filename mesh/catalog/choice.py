"""Chooses among the addresses that another node states. It does no I/O.

The address at which the mesh hears a node is known to work. Any other one may belong to a network that this machine
cannot reach, or to a different machine here, so it is used only once it has answered a probe (`paths.py`).
"""

from collections.abc import Callable, Sequence
from ipaddress import ip_address, ip_interface

from covey.util.values import Value

from .machine import Networks
from .wire import Details, is_loopback

CHECKING = "this machine is still checking whether it can reach the address"
BEHIND_NAT = "its node is behind NAT or a relay; `covey offer --address` can name a forwarded port"
_ON_LINK, _IN_TUNNEL, _ROUTE_OF_MESH, _ROUTED, _TRANSLATED = range(5)
"""The ranks of addresses, the best first."""

Verdict = Callable[[str], bool | None]
"""Returns whether an address answers; None until that is known. The call starts probes of the address."""


class MeshRoute(Value):
    """How the mesh reaches a node."""

    seen: str = ""
    """The address by which the node is known; empty if other programs cannot use it."""
    port: int = 0
    """The port of the node's mailbox; 0 if this node cannot connect to it."""
    is_heard: bool = False
    """Whether the node's packets arrive from `seen`, and not only through a relay."""
    is_on_link: bool = False
    is_local: bool = False
    """Whether the node runs on this machine."""
    link_local: str = ""
    """The node's address with its zone, if the mesh reaches it on another machine by link-local IPv6."""

    def is_heard_at(self, host: str) -> bool:
        """Whether the node's packets arrive from `host`, so that this address needs no probe."""
        return self.is_heard and host == self.seen


class Choice(Value):
    """The addresses of a port that this machine can use, the best first; or why there is none."""

    addresses: tuple[str, ...] = ()
    reason: str = ""
    link_local: tuple[str, ...] = ()
    """Without `addresses`, the link-local IPv6 address at which the port answers. DNS and most tools cannot use it."""


def choose(
    passing: Sequence[str], details: Details, route: MeshRoute, networks: Networks, answers: Verdict
) -> Choice:
    """Choose among a node's addresses at which a port is up: the best of each family, and any on a shared network."""
    if route.is_local:
        return Choice(tuple(passing))
    hosts = details.hosts
    is_translated = _is_behind_nat(details, route)
    ranks: dict[str, int] = {}
    for host in passing:
        rank = _rank(host, details, route, networks)
        if rank is None:
            continue
        if is_translated and not ip_address(host).is_global:
            continue  # Skip a private address behind NAT, which from here may lead to another machine.
        ranks[host] = rank
    is_reached_at_other_address = route.port and route.seen and route.seen not in hosts
    if is_reached_at_other_address and hosts[0] in passing:
        # The node does not know this address as its own, as with the public address of a machine in a cloud.
        ranks[route.seen] = _TRANSLATED
    usable: list[str] = []
    spare: list[str] = []
    is_pending = False
    for host in sorted(ranks, key=lambda host: ranks[host]):
        if route.is_heard_at(host) and host in hosts:
            usable.append(host)
            continue
        has_better = any(_is_same_family(host, other) for other in usable)
        is_near = ranks[host] <= _IN_TUNNEL
        if has_better and not is_near:
            continue  # The address would not be listed even if it answered, so it is not probed.
        verdict = answers(host)
        if has_better:
            if verdict:
                spare.append(host)
        elif verdict:
            usable.append(host)
        elif verdict is None:
            is_pending = True
    if usable:
        return Choice((*usable, *spare))
    if is_pending:
        return Choice(reason=CHECKING)
    if is_translated and not route.port:
        return Choice(reason=BEHIND_NAT)
    return Choice(reason=_why_unreachable(passing, route, networks))


def _is_same_family(host: str, other: str) -> bool:
    return (":" in host) == (":" in other)


def _why_unreachable(hosts: Sequence[str], route: MeshRoute, networks: Networks) -> str:
    if all(map(is_loopback, hosts)):
        return "its machine has no address yet"
    is_in_other_subnet = route.link_local and not any(map(networks.containing, hosts))
    cause = ", which is in another subnet" if is_in_other_subnet else ""
    return f"this machine cannot reach {' or '.join(hosts)}{cause}"


def choose_given(host: str, details: Details, route: MeshRoute, answers: Verdict) -> Choice:
    """Decide whether to use an address that the user named, and that may belong to another device."""
    if is_loopback(host) and not route.is_local:
        return Choice(reason=f"{host} can be used only on its own machine")
    is_heard_at_own_address = route.is_heard and route.seen in details.hosts
    is_reached_directly = route.is_local or route.port or is_heard_at_own_address
    if is_reached_directly:
        # This machine reaches the node directly, so the address that the user named needs no probe.
        return Choice((host,))

    address = ip_address(host)
    if _is_behind_nat(details, route):
        networks = (ip_interface(entry).network for entry in (*details.addresses, *details.inner))
        if any(address in network for network in networks):
            return Choice(reason=BEHIND_NAT)
    # A link-local address of a distant node is not probed, because here it leads to some other device, such as a
    # cloud's metadata service.
    may_be_probed = route.is_on_link or not address.is_link_local
    if may_be_probed:
        verdict = answers(host)
        if verdict is None:
            return Choice(reason=CHECKING)
        if verdict:
            return Choice((host,))
    return Choice(reason=f"this machine cannot reach {host}")


def _is_behind_nat(details: Details, route: MeshRoute) -> bool:
    if details.direct or route.is_on_link:
        return False
    # A seed may pass on the private address of a node, so only an address that packets come from is evidence.
    if not route.is_heard:
        return True
    return bool(route.seen) and route.seen not in details.hosts


def _rank(host: str, details: Details, route: MeshRoute, networks: Networks) -> int | None:
    """Return how good an address is, the lower the better; None if it would lead to the wrong machine."""
    own = networks.containing(host)
    is_heard = route.is_heard_at(host)
    if not is_heard and _may_lead_elsewhere(host, details, route, networks):
        return None
    # An address in one of this machine's networks counts as near only with evidence. A node behind a firewall cannot be
    # asked who it is, and its home network may merely use the same address range.
    is_known_to_be_near = is_heard or route.port or route.is_on_link
    if own is not None and is_known_to_be_near:
        return _IN_TUNNEL if own.is_tunnel else _ON_LINK
    return _ROUTE_OF_MESH if host == route.seen else _ROUTED


def _may_lead_elsewhere(host: str, details: Details, route: MeshRoute, networks: Networks) -> bool:
    """Whether an address that a node states may mean another machine here."""
    is_inner = details.hosts.index(host) >= len(details.addresses)
    if is_inner:
        return True  # The address is in a network that exists only inside the node's machine.
    if is_loopback(host) or networks.has(host):
        return True  # Here, the address leads to this machine.
    own = networks.containing(host)
    if own is None:
        return ip_address(host).is_link_local and not route.link_local
    if not own.is_inner:
        return False
    # The address is in a container network of this machine. Every Docker host uses the same ranges, so the address is
    # safe only if the node is heard from that very network.
    if not (route.is_heard and route.seen):
        return True
    home = networks.containing(route.seen)
    return home is None or home.interface != own.interface
