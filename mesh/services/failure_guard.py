"""Keeps calls from a provider that fails them. One that fails at once is always free, and would get most. No I/O.

A caller compares the providers by its own calls. Many callers with few calls each would learn too slowly, so a provider
also holds back by itself once it has failed several of them in a row.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from uuid import UUID

from covey.logs import get_logger

from .open_call import Candidate

_log = get_logger(__name__)
MIN_STREAK = 3
"""Calls that a provider must fail in a row to count as failing. One or two may be bad requests."""
_BY_CHANCE = 0.01
"""Where many requests are bad, the streak must be so long that they explain it with less than this probability."""
_RATE_SAMPLES = 32
"""Roughly the number of recent results from which the share of bad requests is estimated."""
_TRIAL_DELAY = 2.0
_TRIAL_RESULTS = 4
"""A failing provider gets one call after that many seconds, or this many results of others, but at least one for each
of them. Both double with each trial that counts against it."""
_MIN_TRIAL_DELAY = 0.02
"""Until a trial has counted against it, it pauses for as long as it has been failing, from this up to `_TRIAL_DELAY`.
A few bad requests thus hardly delay a good one."""
_MAX_DOUBLINGS = 8
"""Caps that doubling, so that a provider that was repaired gets a trial within ten minutes."""
_FIRST_BACKOFF = 0.1
"""Seconds for which a provider that has begun to fail several callers lets a reservation wait."""
_MAX_BACKOFF = 300.0


@dataclass(slots=True)
class _Streak:
    """The calls that a provider has failed in a row.

    Attributes:
        began_at: the loop time of its first failure.
        successes_before: the number of all answers before the streak.
        trials: the calls that it has got one at a time since it counts as failing, as far as they count against it.
        due_at, due_after: the loop time, and the number of all results, from which it gets the next trial.
    """

    began_at: float
    successes_before: int
    length: int = 0
    is_failing: bool = False
    trials: int = 0
    due_at: float = inf
    due_after: int = 0


class FailureGuard:
    """Counts the results of the providers of one service."""

    def __init__(self, service: str) -> None:
        self._service = service
        self._streaks: dict[Candidate, _Streak] = {}
        self._proven: set[Candidate] = set()
        """The providers that have answered at least once."""
        self._warned: set[Candidate] = set()
        self._due: dict[int, list[Candidate]] = {}
        """By the number of all results, the providers whose trial may be due then."""
        self._results = 0
        self._successes = 0
        self._samples = 0
        self._bad_share = 0.0
        """The share of failures among the calls that followed a success at the same provider."""

    def forget(self, candidate: Candidate) -> None:
        """Drop the record of a provider that is gone."""
        self._streaks.pop(candidate, None)
        self._proven.discard(candidate)
        self._warned.discard(candidate)

    def has_failed(self, candidate: Candidate) -> bool:
        """Whether a provider has failed a call since its latest answer."""
        return candidate in self._streaks

    def is_failing(self, candidate: Candidate) -> bool:
        """Whether a provider has failed more calls in a row than bad requests explain."""
        streak = self._streaks.get(candidate)
        return streak is not None and streak.is_failing

    def trial_at(self, candidate: Candidate) -> float:
        """Return the loop time from which a failing provider may show that it has recovered."""
        streak = self._streaks[candidate]
        return -inf if self._results >= streak.due_after else streak.due_at

    def count_trial(self, candidate: Candidate, *, is_only_call: bool) -> None:
        """Note that a failing provider has got a call while others are not failing.

        If no other provider has answered meanwhile, the requests may be to blame. A longer pause would then keep
        the next good one behind a long call, and it protects nothing if no further call waits.
        """
        streak = self._streaks[candidate]
        have_others_answered = self._successes > streak.successes_before
        if have_others_answered or not is_only_call:
            streak.trials += 1

    def note_success(self, candidate: Candidate) -> list[Candidate]:
        """Count an answer; return the providers whose trial may be due now."""
        self._sample(candidate, 0.0)
        self._successes += 1
        self._streaks.pop(candidate, None)
        self._proven.add(candidate)
        return self._count_result()

    def note_failure(
        self, candidate: Candidate, now: float, providers: int, *, is_rejection: bool
    ) -> list[Candidate]:
        """Count a failure; return the providers whose trial may be due now.

        Args:
            providers: the number of all providers.
            is_rejection: whether the provider has found the request invalid. It is believed if it has ever answered.
        """
        self._sample(candidate, 1.0)
        due = self._count_result()
        if is_rejection and candidate in self._proven:
            return due
        streak = self._streaks.setdefault(candidate, _Streak(now, self._successes))
        streak.length += 1
        streak.is_failing |= streak.length >= MIN_STREAK and self._bad_share**streak.length < _BY_CHANCE
        if not streak.is_failing:
            return due
        factor = 2 ** min(streak.trials, _MAX_DOUBLINGS)
        if streak.trials:
            streak.due_at = now + factor * _TRIAL_DELAY
        else:
            streak.due_at = now + min(max(_MIN_TRIAL_DELAY, now - streak.began_at), _TRIAL_DELAY)
        streak.due_after = self._results + factor * max(_TRIAL_RESULTS, providers - 1)
        self._due.setdefault(streak.due_after, []).append(candidate)
        if streak.trials and self._successes > streak.successes_before and candidate not in self._warned:
            self._warned.add(candidate)
            _log.warning(
                "worker %r of service %r has failed %d times in a row while others succeed; "
                "it gets fewer calls and jobs until one succeeds",
                candidate.name,
                self._service,
                streak.length,
            )
        return due

    def _sample(self, candidate: Candidate, failures: float) -> None:
        if candidate in self._proven and candidate not in self._streaks:
            self._samples = min(self._samples + 1, _RATE_SAMPLES)
            # The extra sample keeps a single failure from making all requests seem bad.
            self._bad_share += (failures - self._bad_share) / (self._samples + 1)

    def _count_result(self) -> list[Candidate]:
        self._results += 1
        return self._due.pop(self._results, [])


class FailureBackoff:
    """A provider's record of the calls that it has failed in a row, of which there are `length`."""

    def __init__(self) -> None:
        self.length = 0
        self._callers: set[UUID] = set()
        self._delay = _FIRST_BACKOFF
        self._invited_at = -inf

    @property
    def is_active(self) -> bool:
        """Whether the failures are too widespread for the bad requests of one or two callers."""
        return len(self._callers) >= MIN_STREAK

    def grants_at(self, reserved_at: float) -> float:
        """Return the loop time before which a reservation is left to the other providers."""
        return max(reserved_at, self._invited_at) + self._delay

    def note_failure(self, caller: UUID, now: float, *, was_invited: bool) -> None:
        """Count a failure. Each invited call that fails doubles the delay, so few are lost however long it lasts."""
        self.length += 1
        if not self.is_active:
            self._callers.add(caller)
        elif was_invited:
            self._delay = min(2 * self._delay, _MAX_BACKOFF)
            self._invited_at = now
