"""Decides which calls a hub joins. No I/O and no clock."""

from __future__ import annotations

from collections import Counter
from typing import Generic, TypeVar
from uuid import UUID

from covey.bounded import BoundedTable

from ..beacon.replay import ReplayGuard
from .wire import CallAnswer, CallMember, Wait

MOST_JOINED = 1000
"""Pairs of connections that a hub joins at a time."""
MOST_OF_ONE = 64
"""Those that one member asked for."""
MOST_WAITING = 256
"""Calls that wait for their callee."""
PATIENCE = 5.0
"""Seconds for which they do."""
_MOST_MEMBERS = 20_000
C = TypeVar("C")


class Switchboard(Generic[C]):
    """The members that can be called through a hub, and the calls to them.

    Connections are of the type `C`; the hub only hands them through. A call waits `patience` seconds.
    """

    def __init__(self, patience: float = PATIENCE) -> None:
        self.patience = patience
        self._members: BoundedTable[UUID, tuple[bytes, str]] = BoundedTable(_MOST_MEMBERS)
        """The gossip clients by their nodes' uuids, with the address of their connection."""
        self._replay = ReplayGuard(_MOST_MEMBERS)
        self._calls: dict[bytes, tuple[UUID, C, float]] = {}
        """Calls by ticket: caller, its connection, and when it is given up."""
        self._joined: Counter[UUID] = Counter()
        """Joined pairs by caller."""

    def wait(self, request: Wait, client: bytes, place: str) -> bool:
        """Note that a member can be called as the gossip client at `place`; return False for a recorded request."""
        if not self._replay.accept(request.uuid, request.sequence):
            return False
        self._members[request.uuid] = client, place
        return True

    def leave(self, place: str) -> None:
        """Note that the connection of a gossip client has ended."""
        for uuid in [uuid for uuid, (_, one) in self._members.items() if one == place]:
            del self._members[uuid]

    def call(self, request: CallMember, connection: C, now: float) -> CallAnswer | bytes:
        """Handle a call: return the callee as a gossip client, or why the call fails."""
        if not self._replay.accept(request.uuid, request.sequence):
            return CallAnswer.UNKNOWN
        if request.callee not in self._members:
            return CallAnswer.UNKNOWN
        joined = self._joined.total() + len(self._calls)
        if joined >= MOST_JOINED or len(self._calls) >= MOST_WAITING:
            return CallAnswer.BUSY
        if self._joined[request.uuid] >= MOST_OF_ONE or request.ticket in self._calls:
            return CallAnswer.BUSY
        self._calls[request.ticket] = request.uuid, connection, now + self.patience
        return self._members[request.callee][0]

    def answer(self, ticket: bytes) -> tuple[UUID, C] | None:
        """Join an answer with its call: return caller and connection, or None if nobody waits for it."""
        found = self._calls.pop(ticket, None)
        if found is None:
            return None
        caller, connection, _ = found
        self.began(caller)
        return caller, connection

    def began(self, caller: UUID) -> None:
        """Note that a pair of connections is joined for a member."""
        self._joined[caller] += 1

    def ended(self, caller: UUID) -> None:
        """Note that a joined pair of connections has ended."""
        self._joined[caller] -= 1
        if not self._joined[caller]:
            del self._joined[caller]

    def give_up(self, ticket: bytes) -> None:
        """Forget a call whose caller is gone, or which was answered directly."""
        self._calls.pop(ticket, None)

    def handle_timeout(self, now: float) -> list[C]:
        """Return the connections of calls that nobody answered in time."""
        late = [ticket for ticket, (_, _, until) in self._calls.items() if until <= now]
        return [self._calls.pop(ticket)[1] for ticket in late]
