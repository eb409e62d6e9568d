"""Finds out what has become of the members that do not answer, and writes that to the table.

A node asks by roll call (`discovery/beacon/stand_in.py`), and asks other members (`informant.py`). It searches only if
it has a reason to miss somebody, and after its start only when an operation depends on the result. It then follows the
busy members that it has found.
"""

import os
from collections import deque
from collections.abc import Callable, Mapping
from math import inf
from operator import attrgetter
from uuid import UUID

from covey.discovery.announce.census import fingerprint
from covey.discovery.announce.roll_call import Description
from covey.discovery.announce.wire import KIND_ABSENT_MEMBER, KIND_BUSY, TOKEN_SIZE, Notice
from covey.util import timeouts
from covey.util.bounded import MAX_NODES, BoundedTable
from covey.util.timers import EarliestTimer

from ..connections.manager import Connections
from ..headers import silence_in
from ..media.manager import Sources
from .deadlines import DiscoveryDeadlines
from .listed import ListedMembers, may_matter
from .needs import State
from .table import MEMORY, SHORT_PROGRAM, AbsentTable

_FIRST_ROUND = 0.05
"""Seconds after the start by which running members have answered on a LAN."""
_SEARCH_ROUNDS = 3
"""The rounds of a search, because datagrams may be lost. Counting time instead would fail if this node blocks too."""
_RETRY = 0.085
_INTERVAL = 0.5
"""The rounds of a search are `_RETRY` seconds apart while an absent member has not been reported as busy yet, and
`_INTERVAL` seconds once all have been."""
_CROWD = 25
"""With more peers than this, `_RETRY` and `_INTERVAL` grow in proportion, because the peers may all be asking about the
same member."""
_MAX_SLOWDOWN = 4.0
_ROUNDS = 20
"""Unanswered rounds after which a busy member counts as gone. A lossy link drops fewer in a row, and a member that
resumes becomes a peer instead."""
_FIRST_SEARCHERS = 8
"""Of the nodes that start together, this many search for busy members before any operation needs them. Their censuses
pass the result on to later nodes."""
BRIEF_BLOCK = 0.3
"""Seconds for which discovery waits for a busy or unreached member, because most answer that soon."""
SILENT_AFTER = 1.75
"""Seconds of silence after which a neighbour has ignored a ping."""
_ANYBODY = -1
"""A pseudo-fingerprint that stands for the absent members that nobody has named."""


class Search:
    """Finds and follows the absent members of one node. Times are those of the event loop.

    Args:
        on_change: called when discovery may no longer have to wait for a member.

    Attributes:
        includes_idle: whether to look for members that offer nothing too, which a census may omit.
    """

    def __init__(
        self,
        connections: Connections,
        sources: Sources,
        deadlines: DiscoveryDeadlines,
        absent: AbsentTable,
        listed: ListedMembers,
        on_change: Callable[[], None],
    ) -> None:
        self.includes_idle = False
        self.is_closed = False
        self._connections = connections
        self._sources = sources
        self._deadlines = deadlines
        self._absent = absent
        self._listed = listed
        self._on_change = on_change
        self._table = connections.table
        self._census = connections.announcer.census
        self._last_rounds: BoundedTable[int, int] = BoundedTable(MAX_NODES)
        """For the fingerprint of each member that has been missed, the last round of the search for it."""
        self._blocked_at: BoundedTable[UUID, float] = BoundedTable(MAX_NODES)
        """When the stand-in of each peer has last answered."""
        self._round = 0
        self._asked_at = -inf
        self._tokens: deque[bytes] = deque(maxlen=_ROUNDS)
        self._watches_peers_until = -inf
        self._timer = EarliestTimer(self._ask)
        self._first_search = EarliestTimer(self._search_unasked)
        self._excuse_timer = EarliestTimer(self._stop_expecting_busy)

    def run(self) -> bool:
        """Search for the members that are newly missed, and return whether further busy ones may become known."""
        now = self._deadlines.now()
        suspects = self._suspects(now)
        for suspect in suspects.difference(self._last_rounds):
            self._last_rounds[suspect] = self._round + _SEARCH_ROUNDS
        if not self._sought(suspects):
            return False
        due = max(self._deadlines.started_at + _FIRST_ROUND, self._asked_at + self._pause(_RETRY))
        self._timer.set(max(now, due))
        return True

    def watch_peers(self, pause: float) -> None:
        """Implement `Absent.watch_peers`."""
        now = self._connections.clock()
        self._watches_peers_until = now + 2 * _INTERVAL
        self._timer.set(max(now, self._asked_at + pause))

    def is_blocked(self, uuid: UUID) -> bool:
        """Implement `Absent.is_blocked`."""
        return self._connections.clock() < self._blocked_at.get(uuid, -inf) + 2 * _INTERVAL

    def certainly_busy(self, seconds: float = 0.0) -> list[UUID]:
        """Return the members that have been known to be busy for some seconds."""
        since = self._connections.clock() - seconds
        busy = self._absent.members(State.BUSY)
        return [member.uuid for member in busy if member.is_certain and member.found_at <= since]

    @property
    def usual_patience(self) -> float:
        """The seconds of silence after which a member counts as dead, unless it has announced a longer time."""
        return self._patience({})

    def _patience(self, headers: Mapping[str, str]) -> float:
        _, announced = silence_in(headers)
        return self._table.detector.grace.stall_time_for(announced)

    # -- searching

    def _suspects(self, now: float) -> set[int]:
        """Return the fingerprints of the members that seem to be missing, and that nobody has reported as busy."""
        patience = self.usual_patience
        announcer = self._connections.announcer
        unanswered = announcer.unanswered_since(now - patience)
        for uuid, challenge in announcer.unverified():
            if not (
                challenge.claim.is_new
                or may_matter(challenge.claim, to_publisher=False)
                or self.includes_idle
            ):
                unanswered.remove(uuid)
        suspects = set(map(fingerprint, unanswered))
        # Search for members that this node has never heard only during its first `patience` seconds. After those, a
        # member that has been silent since this node started counts as dead.
        if now < self._deadlines.started_at + patience:
            suspects |= self._listed.fingerprints()
            lacks_names = not self._census.has_arrived or self._listed.has_unnamed() or self.includes_idle
            if lacks_names and self._can_call_roll():
                suspects.add(_ANYBODY)
        return suspects.difference(fingerprint(member.uuid) for member in self._absent.members(State.BUSY))

    def _can_call_roll(self) -> bool:
        is_supported = (
            self._sources.beacons is not None and self._connections.announcer.roll_calls is not None
        )
        return is_supported and self._connections.config.settle > 0

    def _sought(self, suspects: set[int]) -> set[int]:
        """Return those of the absent members' fingerprints for which a search is under way."""
        return {suspect for suspect in suspects if self._round <= self._last_rounds.get(suspect, -1)}

    def _search_unasked(self) -> None:
        """Search before any operation needs it, so that none has to wait, and this node's censuses are complete."""
        own = self._table.own
        heard = [*self._table.records, *self._connections.announcer.being_verified()]
        if sum(uuid < own for uuid in heard) < _FIRST_SEARCHERS:
            self.run()

    def _ask(self) -> None:
        """Start a round of the search: send a roll call, and ask a few peers about the absent members."""
        now = self._deadlines.now()
        previous = self._round
        self._round += 1
        self._review(previous)
        sought = self._sought(self._suspects(now))
        busy = sorted(self._absent.members(State.BUSY), key=attrgetter("round"))
        if busy and not self._census.has_arrived:
            # Only a member that answers can tell of the suspended ones, so ask the first busy one that resumes.
            self._census.wanted_until = max(self._census.wanted_until, now + timeouts.CENSUS.seconds)
        # Wi-Fi loses many broadcasts, so a node without peers keeps asking until its listening time is over.
        is_listening = (
            not self._table.peers and now < self._deadlines.started_at + self._deadlines.listening_time
        )
        is_watching_peers = now < self._watches_peers_until
        lacks_members = bool(sought or busy)
        if not (lacks_members or is_listening or is_watching_peers):
            return

        self._asked_at = now
        if self._sources.beacons is not None:
            self._tokens.append(os.urandom(TOKEN_SIZE))
            self._sources.beacons.call_roll(self._tokens[-1])
        named = sorted(sought - {_ANYBODY}) + [fingerprint(member.uuid) for member in busy]
        self._listed.ask_about(named, now)

        slowdown = min(max(1.0, len(self._table.peers) / _CROWD), _MAX_SLOWDOWN)
        is_overdue = any(member.round < previous for member in busy)
        seconds = _RETRY if sought else slowdown * (_RETRY if is_overdue else _INTERVAL)
        self._timer.set(now + self._pause(seconds))

    def _review(self, previous_round: int) -> None:
        """Give up the busy members for which nobody answers any more."""
        announcer = self._connections.announcer
        for member in self._absent.members(State.BUSY):
            uuid = member.uuid
            if member.is_certain and (announcer.is_present(uuid) or uuid in announcer.being_verified()):
                member.round = previous_round  # The member has resumed, and is being met.
            elif previous_round >= member.round + _ROUNDS:
                self._end_search(uuid)
                if self._has_left(uuid):
                    self._absent.remove(uuid)
                else:
                    self._absent.lose(member)
        self._absent.wake()

    def _has_left(self, uuid: UUID) -> bool:
        """Return whether a node that is no peer has just said goodbye."""
        now = self._connections.clock()
        is_ignored = self._connections.announcer.knows(uuid, now) and uuid not in self._table.records
        return is_ignored or now < self._table.departures.ignored_until.get(uuid, -inf)

    def _end_search(self, uuid: UUID) -> None:
        self._last_rounds[fingerprint(uuid)] = -1

    def _pause(self, seconds: float) -> float:
        """Return the seconds between rounds on this node's paths. A search must outlast a round trip."""
        round_trip = max(self._deadlines.link_round_trip, self._connections.seed_round_trip())
        return max(seconds, round_trip / 2)

    # -- for the tracker

    def start(self) -> None:
        """Plan the first search."""
        self._first_search.set(self._deadlines.started_at + _FIRST_ROUND)

    def handle_notice(self, notice: Notice, now: float) -> None:
        """Handle the answer of a stand-in or of a member. Raises ProtocolError if it is malformed."""
        if self.is_closed or not self._is_fresh(notice):
            return
        description = Description.decode(notice.content)
        uuid = description.uuid
        trust = self._connections.config.trust
        is_refused = trust is not None and not trust.may_admit(uuid)
        is_impostor = notice.kind == KIND_BUSY and notice.uuid != uuid
        if is_refused or is_impostor or uuid == self._table.own:
            return
        if uuid in self._table.peers:
            if notice.kind == KIND_BUSY:
                self._blocked_at[uuid] = now
            return
        if self._has_left(uuid):
            return

        # A member that has been heard since this node started is not busy, but unreachable or about to enter.
        age = now - self._deadlines.started_at
        is_heard = not description.is_certain and description.silence <= min(age, SILENT_AFTER)
        if notice.kind == KIND_ABSENT_MEMBER:
            self._handle_hearsay(description, age)
        elif is_heard:
            self._handle_heard(description)
        else:
            self._handle_busy(description, now)
        self._on_change()

    def _is_fresh(self, notice: Notice) -> bool:
        """Return whether a notice without a checked sequence number was made for this node, and is no replay."""
        if notice.kind == KIND_BUSY:
            return notice.echo in self._tokens
        return notice.kind != KIND_ABSENT_MEMBER or notice.echo == self._table.own.bytes[:TOKEN_SIZE]

    def _handle_hearsay(self, description: Description, age: float) -> None:
        """Handle the description of a member that its sender does not monitor. Any other knowledge of it prevails."""
        earlier = self._absent.get(description.uuid)
        if earlier is not None and (earlier.is_busy or earlier.is_lost):
            earlier.may_run |= description.is_lost
        elif age > SHORT_PROGRAM:
            return
        elif description.is_lost:
            self._absent.put(description, State.LOST, MEMORY - description.silence).may_run = True
        else:
            self._absent.put(description, State.UNREACHED, SHORT_PROGRAM)

    def _handle_heard(self, description: Description) -> None:
        earlier = self._absent.get(description.uuid)
        if earlier is not None and earlier.is_busy:
            if earlier.is_certain:
                earlier.round = (
                    self._round
                )  # The member has resumed, and may need many rounds on a slow path.
                return
            self._end_search(description.uuid)
        if earlier is None or not earlier.is_lost:
            self._absent.put(description, State.UNREACHED, SHORT_PROGRAM)

    def _handle_busy(self, description: Description, now: float) -> None:
        patience = self._patience(description.advertisement.headers)
        if description.silence >= patience:
            return
        earlier = self._absent.get(description.uuid)
        member = self._absent.put(description, State.BUSY, patience - description.silence)
        member.patience = patience
        member.round = self._round
        pause = _INTERVAL
        if earlier is not None and earlier.is_busy:
            member.is_certain |= earlier.is_certain
            member.may_run = earlier.may_run
            member.expires_at = max(member.expires_at, earlier.expires_at)
            pause *= _MAX_SLOWDOWN
        self._timer.set(now + self._pause(pause))
        if member.is_certain:
            self._excuse_timer.set(max(now, member.found_at + BRIEF_BLOCK))

    def _stop_expecting_busy(self) -> None:
        """Stop discovery from waiting for the members that have been busy for more than a moment."""
        for uuid in self.certainly_busy(BRIEF_BLOCK):
            self._connections.arrivals.resolve(uuid)
        self._on_change()

    def entered(self, uuid: UUID) -> None:
        """Handle a new peer."""
        member = self._absent.get(uuid)
        if member is not None and member.is_busy:
            self._end_search(uuid)

    def close(self) -> None:
        """Stop asking, and end all waits."""
        self.is_closed = True
        for timer in (self._timer, self._first_search, self._excuse_timer):
            timer.cancel()
        self._absent.wake()
