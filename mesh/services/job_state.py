"""The state of `Node.map`: jobs, workers, and the attempts that link a job to a worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

import msgspec

from ..peer import Peer
from .messages import Answer
from .open_call import PATIENCE, Candidate, OpenCall

_FAILURE_STREAK = 3
"""Jobs that a worker must fail in a row to count as failing. One or two may be bad jobs. A broken worker fails fast,
and would otherwise attract most of the jobs."""
_TRIAL_DELAY = 2.0
_TRIAL_RESULTS = 4
"""A failing worker gets one job after that many seconds, or this many results of others. Both double each time."""
_MAX_DOUBLINGS = 8
"""Caps that doubling, so that a worker that was repaired gets a trial within ten minutes."""


class Job(msgspec.Struct, eq=False):
    """A job that has no result yet.

    Attributes:
        read_at: the loop time at which it was read.
        attempts: the call that is running, and earlier ones whose lost workers may still answer.
        losses: how often its worker was lost.
        withdrawals: how often its worker stopped in order while it ran.
        patience: seconds after which it is recalled from an older worker that has not started it.
    """

    request: object
    encoding: int
    content: bytes
    read_at: float
    attempts: list[Attempt] = msgspec.field(default_factory=list)
    losses: int = 0
    withdrawals: int = 0
    patience: float = PATIENCE


class Attempt(OpenCall):
    """One call for a job.

    Attributes:
        is_replaced: whether its job was requeued, so that only an answer or its timeout still counts.
        timer: ends it; None until its handler has started, and without a timeout.
    """

    on_start: Callable[[Attempt], None]
    on_outcome: Callable[[Attempt, Answer | Exception], None]
    job: Job
    worker: Worker
    is_replaced: bool = False
    timer: asyncio.TimerHandle | None = None

    @property
    def awaits_start(self) -> bool:
        """Whether its worker reports the start of the handler, and has not done so yet."""
        return self.is_tracked and self.timer is None

    def handle_start(self) -> None:
        """Pass the start of the handler to `on_start`."""
        self.on_start(self)

    def resolve(self, outcome: Answer | Exception) -> bool:
        """Pass the outcome to `on_outcome`."""
        self.on_outcome(self, outcome)
        return True


class Worker(Candidate):
    """A node that offers the service.

    Attributes:
        running: the attempts that occupy its slots.
        stuck: those of them that have timed out.
        alive_at: the last loop time at which it was known to be alive.
        failures: the jobs that it has failed in a row.
        trials: the jobs that it has got one at a time since it began to fail.
        failed_at, results_at_failure: the loop time of its last failure, and the number of all results then.
    """

    running: dict[Attempt, None]  # type: ignore[assignment]  # Its scheduler sends only attempts.

    def __init__(self, peer: Peer, name: str, now: float) -> None:
        super().__init__(peer)
        self.name = name
        self.stuck: set[Attempt] = set()
        self.alive_at = now
        self.was_evasive = False
        self.failures = 0
        self.trials = 0
        self.failed_at = -inf
        self.results_at_failure = 0
        self.is_restricted = False
        """Whether it is failing while others are not, and so gets only trials."""
        self.has_warned_of_failures = False
        self.has_warned_of_silence = False

    @property
    def is_failing(self) -> bool:
        """Whether it has failed several jobs in a row."""
        return self.failures >= _FAILURE_STREAK

    @property
    def is_good(self) -> bool:
        """Whether it can be expected to complete jobs."""
        if self.is_evasive:
            return False
        if len(self.stuck) >= self.capacity:
            return False  # Handlers that have timed out occupy all of its slots.
        return not self.is_failing

    def is_due_for_trial(self, now: float, results: int) -> bool:
        """Whether a failing worker may show that it has recovered, given the number of all results so far."""
        if len(self.running) > len(self.stuck):
            return False  # It gets one job at a time.
        factor: int = 2 ** min(self.trials, _MAX_DOUBLINGS)
        has_waited = now >= self.failed_at + factor * _TRIAL_DELAY
        return has_waited or results >= self.results_at_failure + factor * _TRIAL_RESULTS

    def measure_silence(self, now: float) -> float:
        """Return the seconds since the check that found it silent; 0 if it is not."""
        if not (self.is_evasive and self.was_evasive):
            self.alive_at = now
        self.was_evasive = self.is_evasive
        return now - self.alive_at
