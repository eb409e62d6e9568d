"""Presents the jobs of `Node.map` to the scheduler, and decides which workers may get them."""

from __future__ import annotations

import logging
from collections.abc import Callable, ValuesView
from math import inf
from typing import TYPE_CHECKING

from ..peer import Peer
from ..trust_mode import Trust
from .job_queue import JobQueue
from .job_state import Job, Worker
from .scheduler import Scheduler
from .targets import name_of

if TYPE_CHECKING:
    from .dispatcher import ServiceDispatcher

_log = logging.getLogger(__name__)
_WARN_AFTER = 5.0
"""Seconds without any worker before a warning is logged. Workers that start together with the caller have appeared by
then."""


class WorkerPool:
    """The backlog of one `Node.map`.

    Args:
        is_searching: returns whether this node is new, and still expects further peers.
        prepare: called with the loop time before jobs are assigned.
        send: begins an attempt.

    Attributes:
        is_paused: whether no jobs are sent.
        has_new_worker: whether a worker has joined since this was last cleared.
    """

    may_overfill = False
    longest_timeout = inf

    def __init__(
        self,
        services: ServiceDispatcher,
        service: str,
        queue: JobQueue,
        *,
        authority: Trust | None,
        is_searching: Callable[[], bool],
        prepare: Callable[[float], None],
        send: Callable[[Job, Worker, float], None],
    ) -> None:
        self.is_paused = False
        self.has_new_worker = False
        self._caller = services.caller
        self._provider = services.provider
        self._service = service
        self._queue = queue
        self._authority = authority
        self._is_searching = is_searching
        self._prepare = prepare
        self._send = send
        self._result_count = 0
        self._last_success = 0
        """The value of `_result_count` after the latest answer."""
        self._warn_at: float | None = None
        """The loop time at which the lack of workers is logged; None while there are some."""
        self.scheduler = Scheduler(self._caller, service, self)
        self.workers: ValuesView[Worker] = self.scheduler.candidates.values()

    # -- for the scheduler

    def __len__(self) -> int:
        return len(self._queue)

    def new_candidate(self, peer: Peer, now: float) -> Worker:
        """Implement `Backlog`."""
        self.has_new_worker = True
        return Worker(peer, name_of(peer, self._authority), now)

    def prepare(self, now: float) -> None:
        """Implement `Backlog`."""
        if self.workers:
            self._warn_at = None
        elif self._warn_at is None:
            self._warn_at = now + _WARN_AFTER
        elif now >= self._warn_at:
            self._warn_of_no_workers(now)
        self._restrict_failing()
        self._prepare(now)

    def waiting_since(self) -> float:
        """Implement `Backlog`."""
        return next(iter(self._queue)).read_at

    def has_call_for(self, worker: Worker, now: float) -> bool:
        """Implement `Backlog`."""
        if self.is_paused or worker.is_avoided:
            return False
        if worker.is_restricted and not worker.is_due_for_trial(now, self._result_count):
            return False
        return self._queue.source_for(worker) is not None

    def send_next(self, worker: Worker, now: float) -> None:
        """Implement `Backlog`."""
        if worker.is_restricted:
            worker.trials += 1
        jobs = self._queue.source_for(worker)
        assert jobs is not None
        self._send(jobs.popleft(), worker, now)

    # -- which workers get jobs

    def _warn_of_no_workers(self, now: float) -> None:
        if self._is_searching():
            self._warn_at = now + _WARN_AFTER  # One of the peers that are still expected may be a worker.
            return
        self._warn_at = inf
        if self._service in self._provider.names:
            text = "only this node offers the service %r, and does not call itself; its jobs wait for another"
        else:
            text = "no node offers the service %r; its jobs are waiting for one"
        _log.warning(text, self._service)

    def _restrict_failing(self) -> None:
        """Keep jobs from workers that fail them. A worker that fails at once is always free, and would get most."""
        workers = self.workers
        has_good_worker = any(worker.is_good for worker in workers)
        for worker in workers:
            # If all of them fail, the jobs are to blame.
            worker.is_restricted = has_good_worker and worker.is_failing
            if not worker.is_restricted:
                continue
            others_succeed = self._last_success > worker.results_at_failure
            if others_succeed and not worker.has_warned_of_failures:
                worker.has_warned_of_failures = True
                _log.warning(
                    "worker %r of service %r has failed %d jobs in a row while others succeed; "
                    "it gets fewer jobs until one succeeds",
                    worker.name,
                    self._service,
                    worker.failures,
                )

    def available(self, now: float) -> list[Worker]:
        """Return the workers that may get jobs if they have a free slot."""
        responsive = [
            worker for worker in self.workers if now >= worker.paused_until and not worker.is_evasive
        ]
        return [
            one
            for one in responsive
            if not one.is_restricted or one.is_due_for_trial(now, self._result_count)
        ]

    def count_result(self) -> None:
        """Count the result of a job, whatever it is. Results bring the trial of a failing worker closer."""
        self._result_count += 1

    def note_success(self, worker: Worker) -> None:
        """Credit a worker with the latest result, which lifts its restriction."""
        worker.failures = 0
        worker.trials = 0
        self._last_success = self._result_count

    def note_failure(self, worker: Worker, now: float) -> None:
        """Blame a worker for the latest result."""
        worker.failures += 1
        worker.failed_at = now
        worker.results_at_failure = self._result_count
