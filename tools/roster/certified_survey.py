"""Finds out which members of an authority's mesh are running, and which revocation list they use."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable

from covey.mesh.environment import MeshOptions
from covey.mesh.headers import list_number_in
from covey.mesh.inspector import Attendance
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.security.trust.certificate import Certificate, RevocationList
from covey.security.trust.node_ids import belongs_to
from covey.tools import nodes
from covey.tools.signals import run_interruptible
from covey.util import timeouts
from covey.util.values import Value

from .seeds import Seeds
from .survey import host_of, silent_state


class Survey(Value):
    """What one short-lived node has seen."""

    own_key: bytes
    peers: dict[bytes, list[Peer]]
    """The running programs, by their machine's key."""
    revocations: RevocationList
    """The newest list that this machine or a peer has."""
    attendance: Attendance
    seeds: Seeds

    def programs(self, members: Iterable[Certificate]) -> list[Peer]:
        """Return the running programs of members."""
        return [peer for member in members for peer in self.peers.get(member.curve_key, ())]

    def addresses(self, key: bytes) -> list[str]:
        """Return the addresses at which the programs of a member run."""
        return sorted({host_of(peer) for peer in self.peers.get(key, ())})

    def activity(self, key: bytes) -> str:
        """Return `running`, or else the `silent_state` of a member."""
        if key == self.own_key or key in self.peers:
            return "running"
        absent = [program for program in self.attendance.absent if belongs_to(program.uuid, key)]
        return silent_state(absent, is_partial=self.attendance.is_partial)

    def busy(self, ignored: Collection[Certificate] = ()) -> str:
        """Name the programs that run but have not answered, except those of some members; empty if there are none."""
        return "; ".join(
            program.reason
            for program in self.attendance.absent
            if program.is_busy and not any(belongs_to(program.uuid, member.curve_key) for member in ignored)
        )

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
            found.append(await survey_with(node, wait, stay=stay))
        return 0

    if status := run_interruptible(look):
        raise SystemExit(status)
    return found[0]


async def survey_with(node: Node, wait: float, *, stay: float = 0.0) -> Survey:
    """Like `survey`, but with a running node."""
    inspector = nodes.inspector_of(node)
    chosen_wait = 0.0 if isinstance(wait, timeouts.Default) else wait
    peers = defaultdict(list)
    for peer in (await inspector.find_members(wait, at_least=chosen_wait)).peers:
        peers[peer.public_key or b""].append(peer)
    await asyncio.sleep(stay)
    trust = inspector.trust
    assert trust is not None
    assert node.public_key is not None
    revocations = RevocationList.decode(trust.list_data)
    return Survey(node.public_key, dict(peers), revocations, inspector.attendance(), Seeds.of(node))
