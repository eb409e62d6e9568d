"""Tells whether a removal would take away the only seed, through which it has to reach the other networks."""

from collections.abc import Iterable
from typing import Final
from uuid import UUID

from covey.endpoint import parse_tcp
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.tools.nodes import inspector_of
from covey.util.values import Value

ONLY_SEED: Final = (
    "that machine is the only seed, without which members in other networks would not hear of the removal. "
    "First give them another seed"
)
_OFF_LINK: Final = ("seed", "gossip", "manual")
"""The backends that find peers through a hub."""


class Seeds(Value):
    """What a node knows about its seeds."""

    names: frozenset[str]
    """Their host names, without domains."""
    hubs: frozenset[UUID]
    """The other nodes that have answered as hubs."""
    is_own_hub: bool

    @classmethod
    def of(cls, node: Node) -> Seeds:
        """Return the seeds of a running node."""
        discover = node._config.discover
        seeds = (*discover.seeds, *discover.gossip_connect)
        return cls(
            names=frozenset(_without_domain(parse_tcp(seed, for_bind=False).host) for seed in seeds),
            hubs=inspector_of(node).other_hubs(),
            is_own_hub=bool(discover.gossip_bind),
        )

    def are_all_removed(self, names: Iterable[str], removed: Iterable[Peer], staying: Iterable[Peer]) -> bool:
        """Return whether the mesh needs a seed, and none would be left.

        Args:
            names: those of the machines to be removed.
            removed: their running programs.
            staying: the running programs of the other members.
        """
        needs_seed = bool(self.names) or any(peer.via in _OFF_LINK for peer in staying)
        if self.is_own_hub or not needs_seed:
            return False
        if self.hubs:
            return self.hubs <= {peer.uuid for peer in removed}
        # A seed that is off can be recognized only by its name.
        return bool(self.names) and self.names <= set(map(_without_domain, names))


def _without_domain(host: str) -> str:
    return host.partition(".")[0]
