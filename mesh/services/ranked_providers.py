"""The providers of one scheduler, in the order in which they get calls and in which they are asked for slots.

An event changes the place of one provider, so its cost does not depend on their number.
"""

import heapq
import os
from collections.abc import Collection
from math import inf
from typing import Final

from .failure_guard import FailureGuard
from .open_call import Candidate
from .providers import Load
from .ranking import Rank, Ranking

_OPEN = 0
_UNCERTAIN = 1
_OCCUPIED = 2
"""The first part of a provider's rank. As far as the caller knows, the provider has a free slot (`_OPEN`), may have one
(`_UNCERTAIN`), or is full with the caller's own calls (`_OCCUPIED`)."""
MAY_BE_FREE: Final = (_OCCUPIED,)
"""The providers that rank below this are worth asking for a call that has not been sent."""
MAX_OVERFILL: Final = 2
"""A provider has at most this many times its capacity in open calls of one scheduler. One waiting call per slot keeps
the provider busy. Further calls would only fail if the provider dies, and their answers could pile up in its memory."""


class RankedProviders[C: Candidate]:
    """Ranks the candidates. `place` must be called after each change to one.

    Args:
        may_overfill: whether calls may wait behind those of the same scheduler.
        congested: the peers that can take no further message, by `UUID.int`.

    Attributes:
        candidates: by `UUID.int`.
        takers: the providers that may get a call without a grant, the best first.
        askable: the providers that may get a reservation, the best first.
        unknown: the providers that are idle as far as this scheduler's calls go, but are not known to be open.
        capacity: the total capacity of the providers that may get calls.
        room: their total spare capacity.
    """

    def __init__(self, service: str, congested: Collection[int], *, may_overfill: bool) -> None:
        self.candidates: dict[int, C] = {}
        self.takers: Ranking[C] = Ranking()
        self.askable: Ranking[C] = Ranking()
        self.unknown: Ranking[C] = Ranking()
        self.guard = FailureGuard(service)
        self.capacity = 0
        self.room = 0
        self._prefers_connected = False
        self._congested = congested
        self._may_overfill = may_overfill
        self._counted: dict[C, tuple[int, int]] = {}
        """What each provider adds to `capacity` and `room`."""
        self._responsive: dict[C, None] = {}
        self._good: dict[C, None] = {}
        """The providers that can be expected to answer. If there are none, failures are blamed on the requests, and no
        provider is restricted."""
        self._handicapped: dict[C, None] = {}
        """The evasive and the failing providers, whose ranks depend on whether there are better ones."""
        self._alarms: list[tuple[float, bytes, C]] = []
        """A heap of the times at which a provider must be ranked again, because its pause ends. Random bytes break
        ties."""
        self._alarm_at: dict[C, float] = {}

    def remove(self, candidate: C, now: float) -> None:
        """Forget a provider. Its open calls are not ended here."""
        del self.candidates[candidate.peer.uuid.int]
        self.guard.forget(candidate)
        self._classify(candidate, now, is_present=False)
        self._exclude(candidate)
        del self._counted[candidate]
        self._alarm_at.pop(candidate, None)

    def has(self, candidate: Candidate) -> bool:
        """Whether a record is that of a current provider."""
        return self.candidates.get(candidate.peer.uuid.int) is candidate

    def is_restricted(self, candidate: C) -> bool:
        """Whether a provider is failing while others are not, and so gets only trials."""
        return bool(self._good) and self.guard.is_failing(candidate)

    def window(self, candidate: C, now: float) -> int:
        """Return how many open calls a provider may have at most; 0 if it gets none now."""
        if candidate.peer.uuid.int in self._congested:
            return 0
        usable_at = candidate.paused_until
        window = MAX_OVERFILL * candidate.capacity
        if self.is_restricted(candidate):
            usable_at = max(usable_at, self.guard.trial_at(candidate))
            window = len(candidate.stuck) + 1
        if now < usable_at:
            self._set_alarm(candidate, usable_at)
            return 0
        return window

    def has_room(self, candidate: C, now: float, *, is_move: bool = False) -> bool:
        """Whether a provider may get another call.

        One call that moves from another provider may exceed the window. A caller that keeps all windows full could
        otherwise never take a call from behind a long one.
        """
        window = self.window(candidate, now)
        if is_move and window and not self.is_restricted(candidate):
            window += 1
        return len(candidate.running) < window

    def place(self, candidate: C, now: float) -> None:
        """Rank a provider again."""
        if not self.has(candidate):
            return
        self._classify(candidate, now, is_present=True)
        self._rank(candidate, now)

    def note_call(self, candidate: C, now: float) -> None:
        """Rank a provider that has got a call.

        From then on, connected providers are preferred. If they were for the first call too, all programs that make
        only one would choose the provider that they meet first.
        """
        if not self._prefers_connected:
            self._prefers_connected = True
            for other in self.candidates.values():
                self.place(other, now)
        self.place(candidate, now)

    def _classify(self, candidate: C, now: float, *, is_present: bool) -> None:
        before = bool(self._good), bool(self._responsive)
        is_responsive = is_present and not candidate.is_evasive
        is_sound = is_responsive and not self.guard.is_failing(candidate)
        _set_member(self._responsive, candidate, is_member=is_responsive)
        _set_member(self._good, candidate, is_member=is_sound and len(candidate.stuck) < candidate.capacity)
        _set_member(self._handicapped, candidate, is_member=is_present and not is_sound)
        if before != (bool(self._good), bool(self._responsive)):
            for other in self._handicapped:
                self._rank(other, now)

    def _rank(self, candidate: C, now: float) -> None:
        window = self.window(candidate, now)
        if not window:
            self._exclude(candidate)
            return
        # An evasive provider may only be computing, so it still gets calls if no other provider responds. It never gets
        # jobs.
        is_avoided = candidate.is_evasive and (bool(self._responsive) or not self._may_overfill)
        if is_avoided:
            self._count(candidate, 0, 0)
        else:
            self._count(candidate, candidate.capacity, candidate.spare_capacity)
        has_room = len(candidate.running) < window
        may_take = has_room and not is_avoided
        has_room_for_move = has_room or self.has_room(candidate, now, is_move=True)
        may_ask = has_room_for_move and candidate.is_ready and not candidate.is_asked
        self.takers.put(candidate, self._rank_as_taker(candidate, now) if may_take else None)
        self.askable.put(candidate, _rank_for_asking(candidate, has_room=has_room) if may_ask else None)
        if not candidate.is_ready:
            self.unknown.put(candidate, (_OPEN,) if candidate.connect_until == inf else None)
        else:
            is_unknown = may_ask and candidate.load in (Load.FULL, Load.BLOCKING)
            self.unknown.put(candidate, (_UNCERTAIN,) if is_unknown and not candidate.running else None)

    def _rank_as_taker(self, candidate: C, now: float) -> Rank | None:
        calls = len(candidate.running)
        if not candidate.is_ready:
            return (_OPEN, candidate.share, 1) if now < candidate.connect_until else None
        if candidate.load in (Load.BLOCKING, Load.VACANT):
            if not (self._prefers_connected or candidate.is_asked or calls):
                # Rank the candidate like an unconnected one, so that a program's first call chooses evenly among all
                # providers.
                return (_OPEN, 0, 1)
            # The slot is not free if a grant may be on its way, which would bring a second call to the same slot.
            is_free = candidate.load is Load.VACANT and not (calls or candidate.is_asked)
            return (_OPEN, 0, 0) if is_free else None
        if calls < candidate.capacity and candidate.load is Load.OPEN:
            is_preferred = self._prefers_connected or candidate.connect_until < inf
            return (_OPEN, calls, 0 if is_preferred else 1)
        if calls < candidate.capacity or self._may_overfill:
            is_certainly_full = bool(candidate.reservation)
            has_failed = self.guard.has_failed(candidate)
            return (_UNCERTAIN, has_failed, calls / candidate.capacity, is_certainly_full)
        return None

    def _exclude(self, candidate: C) -> None:
        self._count(candidate, 0, 0)
        for ranking in (self.takers, self.askable, self.unknown):
            ranking.put(candidate, None)

    def _count(self, candidate: C, capacity: int, room: int) -> None:
        old_capacity, old_room = self._counted.get(candidate, (0, 0))
        self._counted[candidate] = capacity, room
        self.capacity += capacity - old_capacity
        self.room += room - old_room

    # -- places that change with time

    def _set_alarm(self, candidate: C, time: float) -> None:
        if time < self._alarm_at.get(candidate, inf):
            self._alarm_at[candidate] = time
            heapq.heappush(self._alarms, (time, os.urandom(8), candidate))

    @property
    def next_alarm(self) -> float:
        """The loop time at which a provider's pause ends, so that `advance` must rank it again."""
        return self._alarms[0][0] if self._alarms else inf

    def advance(self, now: float) -> None:
        """Rank the providers again whose pause has ended."""
        while self._alarms and self._alarms[0][0] <= now:
            time, _, candidate = heapq.heappop(self._alarms)
            if self._alarm_at.get(candidate) == time:
                del self._alarm_at[candidate]
                self.place(candidate, now)


def _rank_for_asking(candidate: Candidate, *, has_room: bool) -> Rank:
    calls = len(candidate.running)
    if not has_room:
        return (_OCCUPIED, calls)
    if calls < candidate.capacity:
        return (_OPEN if candidate.load is Load.OPEN and not candidate.is_evasive else _UNCERTAIN, calls)
    # Two kinds of provider are worth asking although this caller's calls fill them. One with large answers frees a slot
    # while the answer still travels. One that blocks has no queue, so calls can wait for it only by a reservation.
    is_worth_asking = candidate.has_large_answers or candidate.load is Load.BLOCKING
    return (_UNCERTAIN if is_worth_asking else _OCCUPIED, calls)


def _set_member[C: Candidate](members: dict[C, None], candidate: C, *, is_member: bool) -> None:
    if is_member:
        members[candidate] = None
    else:
        members.pop(candidate, None)
