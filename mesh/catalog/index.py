"""An index of a mesh's instances by name. It does no I/O, and an update is linear in one node's instances."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import get_args
from uuid import UUID

from msgspec.structs import replace

from covey.bounded import BoundedTable

from .instance import Instance, State

KEEP_LOST = 600.0
"""Seconds for which a lost port stays listed, so that monitoring alerts on it instead of dropping it."""
MAX_LOST = 4096
_MAX_LOST_TAGS = 16
"""Maximum number of tags kept for a lost port. With `MAX_LOST`, this bounds their memory to about 20 MB."""
_RANKS = {state: rank for rank, state in enumerate(get_args(State))}


class InstanceIndex:
    """Holds the instances of all nodes. Machines are listed under the empty name."""

    def __init__(self) -> None:
        self._by_node: dict[UUID, frozenset[Instance]] = {}
        self._by_name: dict[str, set[Instance]] = {}
        self._addresses: Counter[str] = Counter()
        self._lost: BoundedTable[tuple[str, str, int], tuple[Instance, float]] = BoundedTable(MAX_LOST)
        """Lost ports with their expiry times, earliest first."""

    def update(self, node: UUID, instances: Iterable[Instance]) -> set[str]:
        """Replace the instances of a node; return the names that changed."""
        old, new = self._by_node.pop(node, frozenset()), frozenset(instances)
        if new:
            self._by_node[node] = new
        removed, added = old - new, new - old
        for instance in added:
            self._by_name.setdefault(instance.name, set()).add(instance)
            self._addresses[instance.address] += 1
            self._lost.pop((instance.name, instance.address, instance.port), None)
        for instance in removed:
            self._remove(instance)
        return {instance.name for instance in removed | added}

    def _remove(self, instance: Instance) -> None:
        self._by_name[instance.name].remove(instance)
        if not self._by_name[instance.name]:
            del self._by_name[instance.name]
        self._addresses[instance.address] -= 1
        if not self._addresses[instance.address]:
            del self._addresses[instance.address]

    def remember_lost(self, node: UUID, now: float) -> None:
        """Keep listing the ports of a node as lost after `update` has removed them."""
        for instance in self._by_node.get(node, ()):
            if instance.port and not self._is_also_offered(instance):
                lost = replace(instance, state="lost", tags=instance.tags[:_MAX_LOST_TAGS])
                self._lost[instance.name, instance.address, instance.port] = lost, now + KEEP_LOST

    def _is_also_offered(self, instance: Instance) -> bool:
        endpoint = instance.address, instance.port
        return any(
            other.node != instance.node and (other.address, other.port) == endpoint
            for other in self._by_name[instance.name]
        )

    def expire(self, now: float) -> None:
        """Forget the ports that were lost long ago."""
        while self._lost and next(iter(self._lost.values()))[1] <= now:
            self._lost.popitem(last=False)

    def named(self, name: str, tags: Collection[str] = (), *, lost: bool = False) -> list[Instance]:
        """Return the instances of a name that have all the tags, sorted by machine, address and port."""
        found = list(self._by_name.get(name, ()))
        if lost:
            found += [instance for instance, _ in self._lost.values() if instance.name == name]
        return [instance for instance in _merged(found) if all(tag in instance.tags for tag in tags)]

    def ports(self) -> list[Instance]:
        """Return the ports of all names in any state."""
        live = (instance for instances in self._by_name.values() for instance in instances if instance.port)
        return _merged([*live, *(instance for instance, _ in self._lost.values())])

    def has_address(self, address: str) -> bool:
        """Whether any instance has this address."""
        return address in self._addresses


def _merged(instances: Iterable[Instance]) -> list[Instance]:
    """Sort instances, and merge those that several nodes of one machine report; the healthiest state wins."""
    merged: dict[tuple[str, str, str, int], Instance] = {}
    for entry in sorted(
        instances, key=lambda instance: (_RANKS[instance.state], instance.node.int, instance.tags)
    ):
        key = entry.name, entry.machine, entry.address, entry.port
        first = merged.setdefault(key, entry)
        if first is not entry and first.state == entry.state:
            merged[key] = replace(first, tags=tuple(sorted({*first.tags, *entry.tags})))
    return [merged[key] for key in sorted(merged)]
