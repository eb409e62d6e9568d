"""Sorts a node's endpoints into the order in which to try them."""

from collections.abc import Iterable, Sequence

from covey.endpoint import TcpAddress, parse_tcp
from covey.errors import EndpointError, InterfaceError
from covey.system.interface_record import Interface

_SAME_HOST, _SAME_NETWORK, _SAME_LINK, _ELSEWHERE, _OTHER_LOOPBACK = range(5)


class Ranker:
    """Sorts endpoints by how well our interfaces reach them.

    Args:
        pins: names or addresses of interfaces; empty for all suitable ones.
    """

    def __init__(self, pins: Sequence[str]) -> None:
        self._pins = tuple(pins)

    def __call__(self, endpoints: Sequence[str]) -> list[str]:
        """Return the most promising endpoint first; TIPC precedes all others, as it was configured on purpose."""
        if len(endpoints) < 2:
            return list(endpoints)
        from .interfaces import current_interfaces

        try:
            interfaces = current_interfaces(self._pins)
        except InterfaceError:
            interfaces = []
        cluster = [endpoint for endpoint in endpoints if endpoint.startswith("tipc://")]
        others = [endpoint for endpoint in endpoints if endpoint not in cluster]
        return cluster + rank_endpoints(others, interfaces)


def rank_endpoints(endpoints: Iterable[str], interfaces: Sequence[Interface]) -> list[str]:
    """Return endpoints sorted by how likely they are to be reachable. The sort is stable.

    This host's own addresses come first, then those in our networks, link-local IPv6 on our links, and everything
    behind a router. Loopback addresses come last: unless we use the loopback ourselves, they belong to another host.
    Invalid endpoints are left out.
    """
    ranked: list[tuple[int, int, str]] = []
    for position, endpoint in enumerate(endpoints):
        try:
            address = parse_tcp(endpoint, for_bind=False)
        except EndpointError:
            continue
        ranked.append((_rank(address, interfaces), position, endpoint))
    return [endpoint for _, _, endpoint in sorted(ranked)]


def _rank(address: TcpAddress, interfaces: Sequence[Interface]) -> int:
    host = address.host
    if any(host.partition("%")[0] == interface.address for interface in interfaces):
        return _SAME_HOST
    if "%" in host:
        zone = host.partition("%")[2]
        is_on_link = any(zone in (interface.name, str(interface.index)) for interface in interfaces)
        return _SAME_LINK if is_on_link else _ELSEWHERE
    is_ipv4 = address.is_numeric and ":" not in host
    with_ipv4 = (interface for interface in interfaces if interface.family == 4 and interface.address)
    if is_ipv4 and any(interface.reaches(host) for interface in with_ipv4):
        return _SAME_NETWORK
    return _OTHER_LOOPBACK if host.startswith("127.") or host == "::1" else _ELSEWHERE
