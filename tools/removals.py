"""Tells a member's removal from a failure, for the agent's log and its status page."""

from functools import lru_cache

from covey.mesh.inspector import Inspector
from covey.mesh.node import Node
from covey.mesh.peer import Liveness, Peer
from covey.mesh.roster.host import short
from covey.mesh.roster.keeper import announced_id
from covey.mesh.trust.key_checks import explain_exclusion
from covey.security.roster.core import Roster
from covey.util.bounded import MAX_NODES, BoundedTable

_KEY_REMOVALS = frozenset({"revoked", "unpinned"})
_KEY_LAPSES = frozenset({"certificate expired", "certificate not kept", "no guest any more"})
"""The exit reasons of a key that is no longer accepted, although nobody has removed it."""
_CERTIFY_AGAIN = (
    "to return, run `covey invite` on the authority's machine, and the command that it prints here"
)
_PIN_AGAIN = "to return, have the other members pin its key again"
_decode = lru_cache(1)(Roster.decode)


class Removals:
    """Reads what a running node knows of removals: from its list of members, its revocations or its pinned keys."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._inspector = Inspector(node)
        self._key_names: BoundedTable[bytes, str] = BoundedTable(MAX_NODES)
        """The authenticated name of each peer's key. A pin's name is gone by the time that its peer exits."""
        self._own_ids: set[str] = set()
        """This machine's entries so far. Its programs still announce the removed one when it is paired again."""

    def note_entry(self, peer: Peer) -> None:
        """Handle a new peer."""
        trust = self._inspector.trust
        if trust is not None and peer.public_key is not None:
            self._key_names[peer.public_key] = trust.name_of(peer.public_key)
        keeper = self._inspector.roster
        if keeper is not None and keeper.record is not None:
            self._own_ids.add(short(keeper.record.id))

    def own_advice(self) -> str:
        """Return why the mesh excludes this machine, and how it returns; empty while it is a member."""
        keeper = self._inspector.roster
        if keeper is not None and keeper.is_removed:
            return keeper.advice
        trust = self._inspector.trust
        refusers = self._inspector.refused_by()
        if trust is None or not trust.has_long_term_keys or not refusers:
            return ""
        alive = [peer for peer in self._node.peers() if peer.liveness is Liveness.ALIVE]
        accepting = [peer for peer in alive if peer.endpoint not in refusers]
        exclusion = explain_exclusion(self._node.public_key, len(refusers), accepting)
        if not exclusion:
            return ""
        if problem := trust.certificate_problem():
            exclusion = f"this machine has {problem}"
        return f"{exclusion}; {_CERTIFY_AGAIN if trust.enforces_permissions else _PIN_AGAIN}"

    def is_removed(self, peer: Peer, reason: str) -> bool:
        """Return whether a former peer, which has exited for this reason, belongs to a removed member."""
        trust = self._inspector.trust
        if trust is not None and trust.has_long_term_keys:
            is_refused = reason not in _KEY_LAPSES and not trust.admits(peer.public_key or b"")
            return reason in _KEY_REMOVALS or is_refused
        roster = self._roster()
        is_listed = roster is not None and announced_id(peer.headers) in map(short, roster.by_id)
        return is_listed and not self.is_staying(peer)

    def is_staying(self, peer: Peer) -> bool:
        """Return whether a peer is listed as a member, and so gets each new secret by itself."""
        roster = self._roster()
        return roster is not None and announced_id(peer.headers) in {
            *map(short, roster.members),
            *self._own_ids,
        }

    def member_name(self, peer: Peer) -> str:
        """Return the name under which a peer's machine was paired or certified; otherwise the peer's own name."""
        roster = self._roster()
        entries = () if roster is None else roster.entries
        for entry in entries:
            if short(entry.id) == announced_id(peer.headers):
                return entry.machine.name
        return self._key_names.get(peer.public_key or b"") or peer.name

    def _roster(self) -> Roster | None:
        """Return the list of members; None unless it has a removal that this machine has passed."""
        keeper = self._inspector.roster
        record = None if keeper is None else keeper.record
        if record is None or not record.is_member or not record.removals:
            return None
        return _decode(record.roster)
