"""The one rule for how long a node waits for members that have yet to connect, or to take its data."""

import asyncio
from collections.abc import Callable, Iterable
from math import inf
from uuid import UUID

from . import timeouts

type Excuses = Callable[[UUID, float], bool]
"""Returns whether to go on waiting for a busy member that has made no progress since a loop time."""


class Patience:
    """A time that restarts with progress, and stands still while an awaited member is busy.

    Args:
        timeout: the time without progress. It follows the slowest path among the awaited members, and no other.
        round_trip: returns the seconds of a round trip to a member.
        excuses: without it, a busy member is treated like any other.
        since: the loop time at which the wait has begun; by default now.
        is_shared: whether the progress of a member still counts once that member is no longer awaited.

    Attributes:
        deadline: the loop time at which the patience ends, as of the last call of `lasts`.
    """

    def __init__(
        self,
        timeout: timeouts.Timeout,
        round_trip: Callable[[UUID], float],
        excuses: Excuses | None = None,
        *,
        since: float | None = None,
        is_shared: bool = True,
    ) -> None:
        self.deadline = inf
        self._timeout = timeout
        self._round_trip = round_trip
        self._excuses = excuses
        self._clock = asyncio.get_running_loop().time
        self._is_shared = is_shared
        self._began_at = self._clock() if since is None else since
        self._progress_at = self._began_at
        self._excused_at = -inf
        self._member_progress_at: dict[UUID, float] = {}

    def note_progress(self, members: Iterable[UUID] = ()) -> None:
        """Start the time again, because some members have come closer to what is awaited."""
        self._progress_at = self._clock()
        self._member_progress_at.update(dict.fromkeys(members, self._progress_at))

    def lasts(self, awaited: Iterable[UUID], excusable: Iterable[UUID] | None = None) -> bool:
        """Return whether to go on waiting for some members. Ask at least twice a second, to notice a busy one.

        Args:
            excusable: those for which the time stands still while they are busy; by default all.
        """
        awaited = list(awaited)
        now = self._clock()
        if self._is_excused(awaited if excusable is None else excusable, now):
            self._excused_at = now
        restarted_at = max(self._last_progress(awaited, now), self._excused_at)
        slowest = max(map(self._round_trip, awaited), default=0.0)
        self.deadline = restarted_at + self._timeout.at(slowest)
        return now < self.deadline

    def _last_progress(self, awaited: Iterable[UUID], now: float) -> float:
        if self._is_shared:
            return self._progress_at
        return max((self._member_progress_at.get(uuid, self._began_at) for uuid in awaited), default=now)

    def _is_excused(self, members: Iterable[UUID], now: float) -> bool:
        if self._excuses is None or now <= self._progress_at + timeouts.MAY_BE_BUSY:
            return False
        return any(self._excuses(uuid, self._progress_at) for uuid in members)
