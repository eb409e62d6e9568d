"""Tracks the workers of `Node.map`, and decides which of them may get jobs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from ..trust_mode import Trust
from .job_state import Worker
from .targets import name_of

if TYPE_CHECKING:
    from .dispatcher import ServiceDispatcher

_log = logging.getLogger(__name__)
_RAMP_UP = 1.0
"""Seconds for which the first workers get only one job each while others have not reported their capacity yet."""
_WARN_AFTER = 5.0
"""Seconds without any worker before a warning is logged."""


class WorkerPool:
    """The peers that offer a service.

    Args:
        is_searching: returns whether this node is new, and still expects further peers.

    Attributes:
        warn_at: loop time at which `update` warns that there is no worker.
    """

    def __init__(
        self,
        services: ServiceDispatcher,
        service: str,
        authority: Trust | None,
        is_searching: Callable[[], bool],
        now: float,
    ) -> None:
        self._caller = services.caller
        self._provider = services.provider
        self._service = service
        self._authority = authority
        self._is_searching = is_searching
        self._workers: dict[UUID, Worker] = {}
        self._ramp_up_until = inf
        self._result_count = 0
        self._last_success = 0
        """The value of `_result_count` after the latest answer."""
        self.warn_at = now + _WARN_AFTER

    def __len__(self) -> int:
        return len(self._workers)

    def __iter__(self) -> Iterator[Worker]:
        return iter(self._workers.values())

    def update(self, now: float) -> bool:
        """Add, refresh and remove workers; return whether one is new."""
        had_workers = bool(self._workers)
        present = {peer.uuid: peer for peer in self._caller.candidates(self._service)}
        for uuid in self._workers.keys() - present.keys():
            del self._workers[uuid]  # Its calls end by themselves.
        has_new = False
        for uuid, peer in present.items():
            if uuid not in self._workers:
                self._workers[uuid] = Worker(peer, name_of(peer, self._authority), now)
                has_new = True
            capacities = self._caller.providers.capacities.get(uuid.int)
            self._workers[uuid].update(peer, capacities, self._service, now)

        if self._workers:
            self.warn_at = inf
            self._ramp_up_until = min(self._ramp_up_until, now + _RAMP_UP)
        elif had_workers:
            self.warn_at = now + _WARN_AFTER
        elif now >= self.warn_at:
            self._warn_of_no_workers(now)
        return has_new

    def _warn_of_no_workers(self, now: float) -> None:
        if self._is_searching():
            self.warn_at = now + _WARN_AFTER  # One of the peers that are still expected may be a worker.
            return
        self.warn_at = inf
        if self._service in self._provider.names:
            text = "only this node offers the service %r, and does not call itself; its jobs wait for another"
        else:
            text = "no node offers the service %r; its jobs are waiting for one"
        _log.warning(text, self._service)

    def restrict_failing(self) -> None:
        """Keep jobs from workers that fail them. A worker that fails at once is always free, and would get most."""
        workers = self._workers.values()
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
        """Return the workers that may get jobs if they have a free slot. Connect to them if necessary."""
        available = []
        for worker in self._workers.values():
            can_send = self._caller.can_send(worker.peer, self._service)
            if not can_send or worker.is_silent:
                continue
            if now < worker.paused_until:
                continue  # It has just refused a job.
            if worker.is_restricted and not worker.is_due_for_trial(now, self._result_count):
                continue
            available.append(worker)
        return available

    def is_ramping_up(self, now: float) -> bool:
        """Whether jobs are held back, as the worker that connects first would otherwise get all of a short list."""
        if now >= self._ramp_up_until:
            return False
        return not all(worker.has_reported for worker in self._workers.values())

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
