"""Presents the jobs of `Node.map` to the scheduler, and warns if there is no worker."""

from collections.abc import Callable, ValuesView
from math import inf

from covey.util.logs import get_logger

from ..peer import Peer
from ..trust_mode import Trust
from .dispatcher import ServiceDispatcher
from .job_queue import JobQueue
from .job_state import Job, Worker
from .scheduler import Scheduler
from .tags import Tags
from .targets import name_of

_log = get_logger(__name__)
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
        tags: Tags,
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
        self._warn_at: float | None = None
        """The loop time at which the lack of workers is logged; None while there are some."""
        self.scheduler = Scheduler(self._caller, service, tags, self)
        self.workers: ValuesView[Worker] = self.scheduler.candidates.values()

    def release(self) -> None:
        """End the reference cycles with the closed scheduler and the owner, which would keep jobs and results."""
        del self._prepare, self._send
        self.scheduler.release()

    # -- for the scheduler

    def __len__(self) -> int:
        return 0 if self.is_paused else len(self._queue)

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
        self._prepare(now)

    def waiting_since(self) -> float:
        """Implement `Backlog`."""
        return next(iter(self._queue)).read_at

    def has_call_for(self, worker: Worker) -> bool:
        """Implement `Backlog`."""
        return not self.is_paused and self._queue.source_for(worker) is not None

    def send_next(self, worker: Worker, now: float) -> None:
        """Implement `Backlog`."""
        jobs = self._queue.source_for(worker)
        assert jobs is not None
        self._send(jobs.popleft(), worker, now)

    def _warn_of_no_workers(self, now: float) -> None:
        if self._is_searching():
            # Postpone the warning, because one of the peers that are still expected may be a worker.
            self._warn_at = now + _WARN_AFTER
            return
        self._warn_at = inf
        if any(self._caller.candidates(self._service)):
            reason = self._caller.why_no_provider(self._service, self.scheduler.tags)
            _log.warning("%s; its jobs are waiting for one", reason)
        elif self._service in self._provider.names:
            text = "only this node offers the service %r, and does not call itself; its jobs wait for another"
            _log.warning(text, self._service)
        else:
            text = "no node offers the service %r; its jobs are waiting for one%s"
            _log.warning(text, self._service, self._caller.suggestion(self._service))
