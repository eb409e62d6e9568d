"""Chooses addresses for DNS clients on other machines, which may not reach what the agent reaches."""

from collections.abc import Sequence

from covey.mesh.catalog.machine import LocalAddress, Networks
from covey.mesh.catalog.wire import is_loopback
from covey.system.interface_lookup import route_source
from covey.util.bounded import BoundedTable

_MAX_REMEMBERED = 8192
_NEAR, _ROUTED, _FORWARDED, _UNREACHABLE = range(4)


class View:
    """What the clients behind one of this machine's addresses can reach."""

    def __init__(self, networks: Networks, own: LocalAddress) -> None:
        self.own = own
        self._networks = networks
        self._ranks: BoundedTable[str, tuple[int, bool]] = BoundedTable(_MAX_REMEMBERED)

    def usable(self, addresses: Sequence[str]) -> list[str]:
        """Return the addresses that these clients can use, those in their own network first."""
        usable = [address for address in addresses if self._rank(address)[0] != _UNREACHABLE]
        return sorted(usable, key=self._rank) if len(usable) > 1 else usable

    def _rank(self, address: str) -> tuple[int, bool]:
        if (rank := self._ranks.get(address)) is None:
            distance = self._distance(address)
            is_other_family = (":" in address) != (":" in self.own.host)
            rank = distance, is_other_family
            self._ranks[address] = rank
        return rank

    def _distance(self, address: str) -> int:
        if is_loopback(address):
            return _UNREACHABLE
        if (home := self._networks.containing(address)) is None:
            return _ROUTED
        if home.interface == self.own.interface:
            return _NEAR
        is_forwarded = self.own.is_inner or self._networks.is_router
        return _FORWARDED if is_forwarded and not home.is_inner else _UNREACHABLE


class Views:
    """The views of all clients, for one state of this machine's networks."""

    def __init__(self, networks: Networks) -> None:
        self.networks = networks
        self._by_host = {own.host: View(networks, own) for own in networks.addresses}
        self._by_source: BoundedTable[str, View | None] = BoundedTable(_MAX_REMEMBERED)

    def of(self, source: str) -> View | None:
        """Return the view of a client; None if it is on this machine."""
        if source not in self._by_source:
            self._by_source[source] = None if source in self._by_host else self._find(source)
        return self._by_source[source]

    def _find(self, source: str) -> View | None:
        own = self.networks.containing(source.partition("%")[0])
        if own is not None:
            return self._by_host.get(own.host)
        return self._by_host.get(route_source(source) or "")
