"""Finds out which members of an authority's mesh are running, and which revocation list they use."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable

from covey.mesh.environment import MeshOptions
from covey.mesh.headers import list_number_in
from covey.mesh.peer import Peer
from covey.security.trust.certificate import Certificate, RevocationList
from covey.tools import nodes
from covey.tools.signals import run_interruptible
from covey.util import timeouts
from covey.util.values import Value

from .seeds import Seeds
from .survey import host_of


class Survey(Value):
    """What one short-lived node has seen."""

    own_key: bytes
    peers: dict[bytes, list[Peer]]
    """The running programs, by their machine's key."""
    revocations: RevocationList
    """The newest list that this machine or a peer has."""
    missing: str
    """Names the programs that run but have not answered; empty if there are none."""
    seeds: Seeds

    def programs(self, members: Iterable[Certificate]) -> list[Peer]:
        """Return the running programs of members."""
        return [peer for member in members for peer in self.peers.get(member.curve_key, ())]

    def addresses(self, key: bytes) -> list[str]:
        """Return the addresses at which the programs of a member run."""
        return sorted({host_of(peer) for peer in self.peers.get(key, ())})

    def has_list(self, key: bytes, number: int) -> bool:
        """Whether every running program of a member had the list `number`, or a later one, when it was met."""
        return all(list_number_in(peer.headers) >= number for peer in self.peers.get(key, ()))


def survey(options: MeshOptions, wait: float, *, stay: float = 0.0) -> Survey:
    """Meet the running members. That also gives this machine's revocation list to those that lack it.

    Args:
        stay: seconds for which to stay connected afterwards, so that the list spreads.
    """
    node = nodes.open_node(options, explains_itself=True)
    found: list[Survey] = []

    async def look() -> int:
        async with node:
            chosen_wait = 0.0 if isinstance(wait, timeouts.Default) else wait
            inspector = nodes.inspector_of(node)
            attendance = await inspector.find_members(wait, at_least=chosen_wait)
            peers = defaultdict(list)
            for peer in attendance.peers:
                peers[peer.public_key or b""].append(peer)
            await asyncio.sleep(stay)
            trust = node._config.trust
            assert trust is not None
            assert node.public_key is not None
            missing = nodes.incomplete_text(node) if inspector.absent.busy(lambda _member: True) else ""
            revocations = RevocationList.decode(trust.list_data)
            found.append(Survey(node.public_key, dict(peers), revocations, missing, Seeds.of(node)))
        return 0

    if status := run_interruptible(look):
        raise SystemExit(status)
    return found[0]
