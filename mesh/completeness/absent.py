"""The one wait for the members that an operation needs, and the one account of those that it has missed.

An operation states a `Need`. Each member that it needs is either served, or has left in order, or is named::

    a member that is   is, if needed                                and otherwise
    listed             waited for by discovery (`tracker.py`)       ignored once others have found it evasive
    unreached          waited for while the meeting goes on         ignored after a moment
    busy               waited for until it counts as dead           ignored
    lost               named for 30 s                               ignored

An operation on one member waits until its timeout, and a barrier such as `flush` for as long as this table says. One
that has a result for all members waits until `Completeness.members_due`, so that it does not delay the others.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from math import inf
from typing import NamedTuple
from uuid import UUID

from covey.discovery.announce.census import fingerprint
from covey.util import timeouts
from covey.util.patience import Excuses, Patience
from covey.util.timers import wait_event

from ..connections.manager import Connections
from .deadlines import DiscoveryDeadlines
from .listed import ListedMembers
from .needs import AbsentMember, Need, State
from .search import SILENT_AFTER, Search
from .table import AbsentTable

_UNLIKELY = timeouts.Timeout(timeouts.MAY_BE_BUSY, timeouts.SUBSCRIBE.round_trips)
"""The time for a peer that has not announced what an operation needs. Its newest announcement may be on its way."""
_UNTIMED_ROUND_TRIP = 1.0
"""Seconds that are assumed for a relayed member that has been busy. No query may have timed its path yet."""


class Lacking(NamedTuple):
    """The peers that an operation has yet to reach. Only topics, whispers or calls can tell which those are.

    Attributes:
        find: returns them, each with whether it is needed. Any other is waited for briefly, and is not named.
        pause: waits until some of them may have been reached, at the latest until a loop time.
        excuses: tells whether the time stands still for one of them.
    """

    find: Callable[[], Mapping[UUID, bool]]
    pause: Callable[[Collection[UUID], float], Awaitable[None]]
    excuses: Excuses


class Absent:
    """The members that exist, but have not answered. Times are those of the event loop."""

    def __init__(
        self,
        connections: Connections,
        table: AbsentTable,
        search: Search,
        listed: ListedMembers,
        deadlines: DiscoveryDeadlines,
    ) -> None:
        self._connections = connections
        self._table = table
        self._search = search
        self._listed = listed
        self._deadlines = deadlines
        self._peers = connections.table.peers
        self._clock = connections.clock

    def __bool__(self) -> bool:
        return bool(self._table)

    def list(self, need: Need, *, since: float = inf) -> Sequence[AbsentMember]:
        """Return the needed members that are unreached, busy or lost.

        Args:
            since: when the operation has begun. A member that was killed while it ran counts only if it has died since
                then.
        """
        return [member for member in self._table.members() if need(member) and self._counts(member, since)]

    def _counts(self, member: AbsentMember, since: float) -> bool:
        match member.state:
            case State.LISTED:
                return False
            case State.UNREACHED:
                return self._listed.includes(member.uuid)
            case State.BUSY:
                return True
            case State.LOST:
                return member.may_run or member.was_busy or member.found_at >= since

    def busy(self, need: Need) -> Sequence[AbsentMember]:
        """Like `list`, but return only the busy members."""
        return [member for member in self._table.members(State.BUSY) if need(member)]

    def get(self, uuid: UUID) -> AbsentMember | None:
        """Return what is known of a member that is no peer."""
        return self._table.get(uuid)

    def is_pending(self, need: Need) -> bool:
        """Return whether `wait` would wait."""
        now = self._clock()
        return self._members_due(need, now) > now

    async def wait(
        self,
        need: Need,
        lacking: Lacking | None = None,
        *,
        until: float = inf,
        includes_idle: bool = False,
        on_busy: Callable[[str], None] = lambda _name: None,
    ) -> dict[UUID, str]:
        """Wait until the needed members are peers that lack nothing, and return the names of those that are given up.

        Args:
            lacking: the peers to wait for too. Those that enter after the last absent member do not count.
            until: the loop time at which to give up the members that are no peers.
            includes_idle: whether to look for members that offer nothing too, which a census may omit.
            on_busy: called repeatedly with the name of each busy member that delays the wait.
        """
        began = self._clock()
        self._search.includes_idle |= includes_idle
        peers = _PeerWait(self._connections, lacking, began)
        peers.include_current()
        was_awaiting_members = False
        while not self._search.is_closed:
            now = self._clock()
            members_due = min(until, self._members_due(need, began)) if now < until else -inf
            if was_awaiting_members:
                peers.include_current()
            was_awaiting_members = now < members_due
            for member in self.busy(need) if was_awaiting_members else ():
                if member.is_certain:
                    peers.were_busy.add(member.uuid)
                    on_busy(member.name)
            if peers.review():
                await peers.pause()
            elif was_awaiting_members:
                await wait_event(self._table.changed, members_due - now)
            else:
                break
        missed = {uuid: name for uuid, name in peers.needed.items() if uuid in self._peers or self.get(uuid)}
        return missed | {member.uuid: member.name for member in self.list(need, since=began)}

    def _members_due(self, need: Need, began: float) -> float:
        """Return until when a wait goes on for members that are no peers, unless one of them changes its state."""
        if self._search.is_closed:
            return -inf
        due = began + self._search.usual_patience if self._search.run() else -inf
        for member in self.list(need):
            if member.is_busy:
                due = max(due, min(began + member.patience, member.expires_at))
            elif member.state is State.UNREACHED:
                due = max(due, self._deadlines.meeting(member.uuid))
        return due

    # -- members that are only listed

    def count_listed(self, need: Need) -> int:
        """Return how many listed members have never answered this new node, unless they are known to be unneeded."""
        unneeded = (member.uuid for member in self._table.members() if not need(member))
        return self._listed.count({*map(fingerprint, unneeded)})

    def is_listed(self, member: AbsentMember) -> bool:
        """The `Need` of an operation on the members that a census or a server lists."""
        return self._listed.includes(member.uuid)

    def may_include(self, uuid: UUID) -> bool:
        """Return whether a node may be a member that has yet to answer."""
        member = self.get(uuid)
        is_busy = member is not None and member.is_busy
        return is_busy or self._listed.has_unnamed() or self._listed.includes(uuid)

    # -- peers

    def excuses(self, uuid: UUID, since: float) -> bool:
        """Return whether to go on waiting for a member that has made no progress since a time, because it is busy.

        Ask repeatedly: a peer that blocks its loop for less than two seconds at a time takes a roll call to notice.
        """
        now = self._clock()
        record = self._peers.get(uuid)
        if record is None:
            member = self.get(uuid)
            return member is not None and member.is_busy and now < since + member.patience
        grace = self._connections.table.detector.grace
        if not record.speaks_covey or now >= since + grace.stall_time(record):
            return False
        if record.is_evasive and now > record.health.heard_at + SILENT_AFTER:
            return not record.silence.is_closed
        self.watch_peers()
        return self.is_blocked(uuid)

    def watch_peers(self, pause: float = timeouts.MAY_BE_BUSY) -> None:
        """Send roll calls for the next second, beginning at least `pause` seconds after the last round."""
        self._search.watch_peers(pause)

    def is_blocked(self, uuid: UUID) -> bool:
        """Return whether a peer's stand-in has answered for its event loop in the last second; see `watch_peers`."""
        return self._search.is_blocked(uuid)

    def is_unreachable(self, uuid: UUID) -> bool:
        """Return whether a peer is evasive, and not even its port has answered."""
        record = self._peers.get(uuid)
        return record is not None and record.is_evasive and not record.silence.is_open


class _PeerWait:
    """The part of a wait that concerns peers. Each has its own `Patience`.

    Attributes:
        needed: the names of the needed peers that are lacking, or were when they exited.
        were_busy: the members that have been busy during the wait.
    """

    def __init__(self, connections: Connections, lacking: Lacking | None, began: float) -> None:
        self.needed: dict[UUID, str] = {}
        self.were_busy: set[UUID] = set()
        self._table = connections.table
        self._clock = connections.clock
        self._lacking = lacking
        self._began = began
        self._included: set[UUID] = set()
        self._patience: dict[tuple[UUID, bool], Patience] = {}
        self._awaited: dict[UUID, float] = {}
        """The peers that are still waited for, with their deadlines."""
        self._fewest = inf
        self._answers_until = -inf

    def include_current(self) -> None:
        """Let the wait cover the nodes that are peers now."""
        if self._lacking is not None:
            self._included.update(self._table.peers)

    def review(self) -> bool:
        """Return whether a peer is still waited for."""
        if self._lacking is None:
            return False
        now = self._clock()
        peers = self._table.peers
        found = {
            uuid: is_needed for uuid, is_needed in self._lacking.find().items() if uuid in self._included
        }
        self.needed = {uuid: name for uuid, name in self.needed.items() if uuid not in peers}
        self.needed |= {uuid: peers[uuid].name for uuid, is_needed in found.items() if is_needed}

        # Extend the wait while peers keep connecting, because many take longer than one.
        if len(found) < self._fewest < inf:
            self._answers_until = timeouts.answers_until(now, self._began)
        self._fewest = min(self._fewest, len(found))

        self._awaited = {}
        for uuid, is_needed in found.items():
            patience = self._patience_for(uuid, is_needed=is_needed)
            if patience.lasts([uuid]):
                self._awaited[uuid] = patience.deadline
            elif is_needed and now < self._answers_until:
                self._awaited[uuid] = self._answers_until
        return bool(self._awaited)

    async def pause(self) -> None:
        """Wait until the next review is due. A busy peer is noticed only by asking, so that is soon."""
        assert self._lacking is not None
        due = min(max(self._awaited.values()), self._clock() + timeouts.MAY_BE_BUSY)
        await self._lacking.pause(self._awaited.keys(), due)

    def _patience_for(self, uuid: UUID, *, is_needed: bool) -> Patience:
        key = uuid, is_needed
        if key not in self._patience:
            timeout = timeouts.SUBSCRIBE if is_needed else _UNLIKELY
            self._patience[key] = Patience(timeout, self._round_trip, self._excuses if is_needed else None)
        return self._patience[key]

    def _excuses(self, uuid: UUID, _since: float) -> bool:
        # The time counts from the start of the wait, or a member that enters between two blocks would get it twice.
        is_busy = self._lacking is not None and self._lacking.excuses(uuid, self._began)
        if is_busy:
            self.were_busy.add(uuid)
        return is_busy

    def _round_trip(self, uuid: UUID) -> float:
        is_untimed = uuid in self.were_busy and self._table.peers[uuid].path.is_indirect
        return max(self._table.round_trip(uuid), _UNTIMED_ROUND_TRIP if is_untimed else 0.0)
