"""The state of `Node.map`: jobs, workers, and the attempts that link a job to a worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

import msgspec

from ..peer import Liveness, Peer
from .client import OpenCall
from .messages import Answer

PATIENCE: Final = 1.0
"""Seconds that a job waits at a worker before it is recalled for another. This doubles each time, because a job that
keeps moving would never reach the head of a queue."""
_FAILURE_STREAK = 3
"""Jobs that a worker must fail in a row to count as failing."""
_TRIAL_DELAY = 2.0
_TRIAL_RESULTS = 4
"""A failing worker gets one job after that many seconds, or this many results of others. Both double each time."""
_MAX_DOUBLINGS = 8


class Job(msgspec.Struct, eq=False):
    """A job that has no result yet.

    Attributes:
        attempts: the call that is running, and earlier ones whose lost workers may still answer.
        losses: how often its worker was lost.
        withdrawals: how often its worker stopped in order while it ran.
        patience: seconds after which it is recalled from a worker that has not started it.
    """

    request: object
    encoding: int
    content: bytes
    attempts: list[Attempt] = msgspec.field(default_factory=list)
    losses: int = 0
    withdrawals: int = 0
    patience: float = PATIENCE


class Attempt(OpenCall):
    """One call for a job.

    Attributes:
        is_tracked: whether its worker reports the start of the handler, from which the timeout runs.
        is_replaced: whether its job was requeued, so that only an answer or its timeout still counts.
        is_recalled: whether its worker was asked to return it.
        timer: ends it; None until its handler has started, and without a timeout.
    """

    on_start: Callable[[Attempt], None]
    on_outcome: Callable[[Attempt, Answer | Exception], None]
    job: Job
    worker: Worker
    sent_at: float
    is_tracked: bool
    is_replaced: bool = False
    is_recalled: bool = False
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


class Worker:
    """A node that offers the service.

    Attributes:
        offered: the capacity in its offers; None before they arrive, and for older nodes.
        capacity: the latest capacity that it reported, in its offers or in an answer.
        running: the attempts that occupy its slots.
        stuck: those of them that have timed out.
        paused_until: loop time before which it gets no jobs.
        alive_at: the last loop time at which it was known to be alive.
        has_reported: whether its offers have arrived.
        assigned_at: the last loop time at which it got a job.
        failures: the jobs that it has failed in a row.
        trials: the jobs that it has got one at a time since it began to fail.
        failed_at, results_at_failure: the loop time of its last failure, and the number of all results then.
    """

    def __init__(self, peer: Peer, name: str, now: float) -> None:
        self.peer = peer
        self.name = name
        self.offered: int | None = None
        self.capacity = 1
        self.running: set[Attempt] = set()
        self.stuck: set[Attempt] = set()
        self.paused_until = 0.0
        self.alive_at = now
        self.assigned_at = -inf
        self.has_reported = False
        self.failures = 0
        self.trials = 0
        self.failed_at = -inf
        self.results_at_failure = 0
        self.is_restricted = False
        """Whether it is failing while others are not, and so gets only trials."""
        self.has_warned_of_failures = False
        self.has_warned_of_silence = False

    @property
    def is_silent(self) -> bool:
        """Whether the failure detector has stopped hearing from it."""
        return self.peer.liveness is not Liveness.ALIVE

    @property
    def is_failing(self) -> bool:
        """Whether it has failed several jobs in a row."""
        return self.failures >= _FAILURE_STREAK

    @property
    def is_good(self) -> bool:
        """Whether it can be expected to complete jobs."""
        if self.is_silent:
            return False
        if len(self.stuck) >= self.capacity:
            return False  # Handlers that have timed out occupy all of its slots.
        return not self.is_failing

    def usable_slots(self, share: float) -> float:
        """Return how many of its slots may be occupied, at most `share` unless it is restricted to one job."""
        if self.is_restricted:
            return min(self.capacity, len(self.stuck) + 1)
        return min(self.capacity, share)

    def is_due_for_trial(self, now: float, results: int) -> bool:
        """Whether a failing worker may show that it has recovered, given the number of all results so far."""
        if self.running != self.stuck:
            return False  # It gets one job at a time.
        factor: int = 2 ** min(self.trials, _MAX_DOUBLINGS)
        has_waited = now >= self.failed_at + factor * _TRIAL_DELAY
        return has_waited or results >= self.results_at_failure + factor * _TRIAL_RESULTS

    def update(self, peer: Peer, capacities: dict[str, int] | None, service: str, now: float) -> None:
        """Refresh the peer snapshot and its offered capacity."""
        if not self.is_silent:  # This is the old snapshot, so a silence counts from the update that finds it.
            self.alive_at = now
        self.peer = peer
        if capacities is None:
            return
        self.has_reported = True
        offered = capacities.get(service)
        if offered != self.offered:
            self.offered = offered
            self.capacity = offered or 1


def free_slots(workers: Iterable[Worker]) -> int:
    """Return how many more jobs these workers can take."""
    return sum(max(0, worker.capacity - len(worker.running)) for worker in workers)
