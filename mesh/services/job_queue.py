"""The jobs of `Node.map` that wait for a worker.

Jobs that lost their workers together must not share their last attempt, because one of them may be causing the crash.
So a job on its last attempt never runs at the same worker as another job that has lost one.
"""

from collections import deque
from collections.abc import Iterator

from .job_state import Job, Worker


class JobQueue:
    """Decides which job a worker gets next."""

    def __init__(self, max_attempts: int) -> None:
        self._max_attempts = max_attempts
        self._last_tries: deque[Job] = deque()
        """Jobs that have lost workers, and have one attempt left."""
        self._others: deque[Job] = deque()

    def __len__(self) -> int:
        return len(self._last_tries) + len(self._others)

    def __iter__(self) -> Iterator[Job]:
        yield from self._last_tries
        yield from self._others

    @property
    def supply(self) -> int:
        """The number of queued jobs, without those on their last attempt, which may not run at every worker."""
        return len(self._others)

    def add(self, job: Job) -> None:
        """Queue a new job behind the others."""
        self._others.append(job)

    def put_back(self, job: Job) -> None:
        """Queue a job that needs another attempt ahead of the others."""
        if self._is_last_try(job):
            self._last_tries.appendleft(job)
        else:
            self._others.appendleft(job)

    def source_for(self, worker: Worker) -> deque[Job] | None:
        """Return the queue whose first job may run next to a worker's current jobs; None if there is no such job."""
        if self._last_tries and not any(attempt.job.losses for attempt in worker.running):
            return self._last_tries
        if not self._others:
            return None
        if self._others[0].losses and any(self._is_last_try(attempt.job) for attempt in worker.running):
            return None
        return self._others

    def discard(self, job: Job) -> None:
        """Remove a job if it is queued."""
        for queue in (self._others, self._last_tries):
            if job in queue:
                queue.remove(job)

    def _is_last_try(self, job: Job) -> bool:
        return job.losses > 0 and job.losses == self._max_attempts - 1
