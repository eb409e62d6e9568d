"""Sans-I/O hub state: which requests to accept, where to notify each member, and who waits for a new machine."""

from collections import Counter
from uuid import UUID

from covey.util.bounded import MAX_SENDERS, BoundedTable

from .sequences import ReplayWindow
from .wire import Request

MAX_PAIRS = 1000
"""Pairs of connections that a hub joins at a time, including those whose second half has not arrived."""
MAX_PAIRS_PER_MEMBER = 64
MAX_PENDING_CALLS = 256
"""Calls that wait for their callee."""
_MAX_MEMBERS = 20_000
_MAX_REGISTRATIONS = 4
"""Gossip connections of one member to this hub."""
MAX_INVITATIONS = 32
MAX_GUESSES = 10
"""Maximum join attempts per invitation number per minute."""
_MINUTE = 60.0


class Switchboard:
    """The members that can be called through a hub, their quotas, and the replay check, which needs its `nonce`."""

    def __init__(self, nonce: bytes) -> None:
        self.nonce = nonce
        self._members: BoundedTable[UUID, dict[str, bytes]] = BoundedTable(_MAX_MEMBERS)
        """The routing ids of each member's gossip connections by their addresses, the newest last."""
        self._replay = ReplayWindow(MAX_SENDERS, self._members)
        self._pairs: Counter[UUID] = Counter()

    def admit(self, request: Request) -> bool:
        """Return whether a request is meant for this hub, and has not been seen before."""
        return request.nonce == self.nonce and self._replay.accept(request.uuid, request.sequence)

    def register(self, member: UUID, client: bytes, place: str) -> None:
        """Record that a member can be notified as the gossip client at `place`."""
        clients = dict(self._members.get(member, {}))
        clients.pop(place, None)  # A repeated registration counts as the newest.
        clients[place] = client
        newest = list(clients.items())[-_MAX_REGISTRATIONS:]
        self._members[member] = dict(newest)

    def unregister(self, place: str) -> list[UUID]:
        """Handle the end of the gossip connection from `place`; return the members that were registered on it."""
        affected = [uuid for uuid, places in self._members.items() if place in places]
        for uuid in affected:
            del self._members[uuid][place]
            if not self._members[uuid]:
                del self._members[uuid]
        return affected

    def clients_of(self, member: UUID) -> list[bytes]:
        """Return the routing ids of a member's gossip connections. Any of them may be dead."""
        return list(self._members.get(member, {}).values())

    def reserve(self, member: UUID) -> bool:
        """Count a pair of connections for a member; return False if that exceeds a limit."""
        if self._pairs.total() >= MAX_PAIRS or self._pairs[member] >= MAX_PAIRS_PER_MEMBER:
            return False
        self._pairs[member] += 1
        return True

    def release(self, member: UUID) -> None:
        """Undo `reserve`."""
        self._pairs[member] -= 1
        if not self._pairs[member]:
            del self._pairs[member]


class Invitations[C]:
    """Members that wait for a new machine, by the number of their code.

    This is all that a hub does for non-members. `C` is what the hub keeps for a waiting member.
    """

    def __init__(self) -> None:
        self._waiting: dict[int, C] = {}
        self._joined_at: dict[int, list[float]] = {}

    def offer(self, number: int, member: C) -> bool:
        """Let a member wait; return False if its number is taken, or too many are waiting."""
        if len(self._waiting) >= MAX_INVITATIONS or number in self._waiting:
            return False
        self._waiting[number] = member
        return True

    def withdraw(self, number: int, member: C) -> None:
        """Remove a member's invitation."""
        if self._waiting.get(number) is member:
            del self._waiting[number]

    def take(self, number: int, now: float) -> C | None:
        """Return the member that waits for a new machine; None without one, or after too many guesses."""
        guesses = [joined_at for joined_at in self._joined_at.get(number, ()) if joined_at > now - _MINUTE]
        if number not in self._waiting or len(guesses) >= MAX_GUESSES:
            return None
        self._joined_at[number] = [*guesses, now]
        return self._waiting.pop(number)
