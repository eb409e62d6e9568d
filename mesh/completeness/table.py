"""The one table of the members that exist, but are no peers. `needs.py` has their states."""

import asyncio
from collections.abc import Callable
from math import inf
from uuid import UUID

from covey.discovery.announce.census import fingerprint
from covey.discovery.announce.roll_call import Description
from covey.discovery.announce.wire import Advertisement
from covey.util.bounded import MAX_NODES, BoundedTable

from .needs import AbsentMember, State

MEMORY = 30.0
"""Seconds for which results name a member that is lost, or that was announced and has never answered. A longer time
would prolong the warnings after each crash."""
SHORT_PROGRAM = 60.0
"""Seconds after its start for which a node reports the members that never answered. After that, a stopped member would
have been declared dead."""


class AbsentTable:
    """The absent members of one node. Times are those of the event loop.

    Attributes:
        fingerprints: those of the members that were still absent when the census was closed, or that peers have named
            in place of a census. A census gives nothing else, so they may have no record.
        changed: wakes its waiters whenever a member's state may have changed.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.fingerprints: set[int] = set()
        self.changed = asyncio.Event()
        self._clock = clock
        self._members: BoundedTable[UUID, AbsentMember] = BoundedTable(MAX_NODES)

    def __bool__(self) -> bool:
        return len(self._members) > 0

    def get(self, uuid: UUID) -> AbsentMember | None:
        """Return the record of a member, if there is one."""
        member = self._members.get(uuid)
        return None if member is None else self._updated(member, self._clock())

    def members(self, state: State | None = None) -> list[AbsentMember]:
        """Return the members in a state, or all of them."""
        now = self._clock()
        current = (self._updated(member, now) for member in [*self._members.values()])
        return [member for member in current if member is not None and state in (None, member.state)]

    def _updated(self, member: AbsentMember, now: float) -> AbsentMember | None:
        """Return what has become of a member by now. A busy one is lost when its time is up."""
        if now < member.expires_at:
            return member
        del self._members[member.uuid]
        return self.lose(member) if member.is_busy else None

    def listed(self, uuid: UUID) -> AbsentMember:
        """Return the record of a member, which is merely listed if it has none yet."""
        if (member := self.get(uuid)) is None:
            unknown = Description(uuid, Advertisement(uuid.hex, 0, 0), 0.0, is_certain=False, is_partial=True)
            member = AbsentMember(unknown, State.LISTED, self._clock(), SHORT_PROGRAM)
            self._members[uuid] = member
        return member

    def put(self, description: Description, state: State, lifetime: float) -> AbsentMember:
        """Give a member a description and a state that lasts some seconds, and return its new record."""
        member = AbsentMember(description, state, self._clock(), lifetime)
        if (earlier := self._members.get(member.uuid)) is not None:
            member.is_ruled_out = earlier.is_ruled_out
            member.is_evasive |= earlier.is_evasive
            member.overdue_at = earlier.overdue_at
            if earlier.state is state:
                member.found_at = earlier.found_at
                member.is_reported = earlier.is_reported
        self._members[member.uuid] = member
        self.wake()
        return member

    def lose(self, member: AbsentMember) -> AbsentMember:
        """Make a busy member a lost one, and return its new record."""
        lost = self.put(member.description, State.LOST, MEMORY)
        lost.heard_at = member.heard_at
        lost.may_run = member.may_run
        lost.was_busy = member.is_certain
        return lost

    def note_overdue(self, uuid: UUID, at: float) -> None:
        """Record that an announced node has not entered in time."""
        self.listed(uuid).overdue_at = at

    def note_resolved(self, uuid: UUID) -> None:
        """Record that an announced node is no longer expected, because it is known to be busy or unreachable."""
        if (member := self._members.get(uuid)) is not None:
            member.overdue_at = -inf

    def overdue(self) -> list[UUID]:
        """Return the announced nodes whose time has run out in the last `MEMORY` seconds."""
        since = self._clock() - MEMORY
        return [member.uuid for member in self.members() if member.overdue_at > since]

    def entered(self, uuid: UUID) -> None:
        """Handle a member that has become a peer."""
        self.fingerprints.discard(fingerprint(uuid))
        self.remove(uuid)

    def remove(self, uuid: UUID) -> None:
        """Drop the record of a member, if there is one."""
        self._members.pop(uuid, None)
        self.wake()

    def wake(self) -> None:
        """Let the waits check their conditions."""
        self.changed.set()
        self.changed.clear()
