"""Distributes jobs over all nodes that offer a service, and returns the results as they complete.

::

    source ──► queue ──► attempt at a worker with a free slot ──► result
                 ▲                      │
                 └── refused, recalled or withdrawn; or the worker is lost, and attempts are left

A worker keeps the jobs that it has started as long as it is a peer. The failure detector keeps a silent peer with open
calls while its machine answers, so a busy worker is never replaced.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from math import inf
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar
from uuid import UUID

import msgspec

from covey.errors import CallTimeout, ProviderGone, StateError
from covey.marks import asynchronous
from covey.system.loops import check_loop, check_loop_to_close
from covey.system.threads import ThreadedIterator
from covey.timers import EarliestTimer
from covey.values import Value

from ..events import AnyEvent, Evasive, Exited, Offered, Recovered, Withdrew
from ..peer import Liveness, Peer
from ..streams import EventBus
from ..topics.values import EncodingName, read_value
from ..trust_mode import Trust
from .client import Caller, NotStarted, OpenCall
from .messages import CANCELLED, MAX_TIMEOUT, WITHDRAWN, Answer
from .targets import name_of
from .values import encode_content

J = TypeVar("J")
if TYPE_CHECKING:
    import typing_extensions

    from .dispatcher import ServiceDispatcher

    R = typing_extensions.TypeVar("R", default=Any)
else:
    R = TypeVar("R")

_log = logging.getLogger(__name__)
DEFAULT_ATTEMPTS: Final = 3
_POLL_INTERVAL = 0.1
"""Seconds between checks of workers that are silent, have refused a job, or have not sent their capacity."""
_REVIEW_INTERVAL = 0.5
"""Seconds between checks for jobs that do not start."""
_PATIENCE = 1.0
"""Seconds that a job waits at a worker before it is recalled for another. This doubles each time, because a job that
keeps moving would never reach the head of a queue."""
_MAX_WITHDRAWALS = 100
"""How often a job may be cut off by an orderly stop without cost. The job itself may be causing them."""
_RAMP_UP = 1.0
"""Seconds for which the first workers get only one job each while others have not reported their capacity yet."""
_LONG_SILENCE = 60.0
"""Seconds after which a silent worker that holds jobs is logged, and jobs with a timeout give up waiting to start."""
_WARN_AFTER = 5.0
"""Seconds without any worker before a warning is logged."""
_FAILURE_STREAK = 3
"""Jobs that a worker must fail in a row to count as failing."""
_TRIAL_DELAY = 2.0
_TRIAL_RESULTS = 4
"""A failing worker gets one job after that many seconds, or this many results of others. Both double each time."""
_MAX_DOUBLINGS = 8


class JobResult(Value, Generic[J, R], frozen=True):
    """The outcome of one job of `Node.map`."""

    job: J
    """The job, as the source yielded it."""
    value: R = None  # type: ignore[assignment]
    """The answer; None if the job failed."""
    error: Exception | None = None
    """Why it failed: what the worker's handler raised (`ServiceError`), or what kept it from answering."""
    worker: str = ""
    """The name of the node that ran it; with an authority, the name in its certificate."""

    __class_getitem__ = classmethod(GenericAlias)  # type: ignore[var-annotated]  # `R` may be omitted.


class _Job(msgspec.Struct, eq=False):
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
    attempts: list[_Attempt] = msgspec.field(default_factory=list)
    losses: int = 0
    withdrawals: int = 0
    patience: float = _PATIENCE


class _Attempt(OpenCall):
    """One call for a job.

    Attributes:
        is_replaced: whether its job was requeued, so that only an answer or its timeout still counts.
        is_recalled: whether its worker was asked to return it.
        timer: ends it; None until its handler has started, and without a timeout.
    """

    jobs: Jobs[Any, Any]
    job: _Job
    worker: _Worker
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
        self.jobs._start_timer(self)

    def resolve(self, outcome: Answer | Exception) -> bool:
        self.jobs._handle_outcome(self, outcome)
        return True


class _Worker:
    """A node that offers the service.

    Attributes:
        offered: the capacity in its offers; None before they arrive, and for older nodes.
        capacity: the latest capacity that it reported, in its offers or in an answer.
        running: the attempts that occupy its slots.
        stuck: those of them that have timed out.
        paused_until: loop time before which it gets no jobs.
        alive_at: the last loop time at which it was known to be alive.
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
        self.running: set[_Attempt] = set()
        self.stuck: set[_Attempt] = set()
        self.paused_until = 0.0
        self.alive_at = now
        self.assigned_at = -inf
        self.has_warned = False
        self.has_reported = False
        self.failures = 0
        self.trials = 0
        self.failed_at = -inf
        self.results_at_failure = 0
        self.is_restricted = False
        """Whether it is failing while others are not, and so gets only trials."""
        self.has_warned_of_failures = False

    @property
    def is_good(self) -> bool:
        """Whether it can be expected to complete jobs."""
        if self.peer.liveness is not Liveness.ALIVE:
            return False
        if len(self.stuck) >= self.capacity:
            return False  # Handlers that have timed out occupy all of its slots.
        return self.failures < _FAILURE_STREAK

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

    def update(self, peer: Peer, capacities: dict[str, int] | None, service: str) -> None:
        """Refresh the peer snapshot and its offered capacity."""
        self.peer = peer
        if capacities is not None:
            self.has_reported = True
            offered = capacities.get(service)
            if offered != self.offered:
                self.offered = offered
                self.capacity = offered or 1


@asynchronous
class Jobs(Generic[J, R]):
    """The results of `Node.map` as they complete: `async for result in node.map(...)`.

    The jobs start when iteration begins. Leaving the `async with` block cancels any that are still running.
    """

    __class_getitem__ = classmethod(GenericAlias)  # type: ignore[var-annotated]  # `R` may be omitted.

    def __init__(
        self,
        services: ServiceDispatcher,
        hub: EventBus,  # The class is public, so its arguments keep their names.
        service: str,
        jobs: Iterable[J] | AsyncIterable[J],
        *,
        attempts: int,
        timeout: float | None,
        kind: Any,
        encoding: EncodingName | None = None,
        authority: Trust | None = None,
        properties: bytes = b"",
        is_searching: Callable[[], bool] = bool,
    ) -> None:
        self._is_searching = is_searching
        """Returns whether this node is new, and still expects further peers."""
        self._provider = services.provider
        self._properties = properties
        self._caller: Caller = services.caller
        self._bus = hub
        self._service = service
        self._max_attempts = attempts
        self._timeout = timeout
        self._encoding = encoding
        self._kind = kind
        self._authority = authority
        self._source: Iterator[J] | AsyncIterator[J] | None = (
            aiter(jobs) if isinstance(jobs, AsyncIterable) else iter(jobs)
        )
        """None when it is exhausted."""
        self._source_error: BaseException | None = None
        self._reader: asyncio.Task[None] | None = None
        self._wanted = 0
        """Target length of the queue, so that all free slots can be filled."""
        self._has_demand = asyncio.Event()
        self._queue: deque[_Job] = deque()
        self._last_tries: deque[_Job] = deque()
        """Queued jobs that have lost workers, and have one attempt left."""
        self._open: set[_Job] = set()
        self._attempts: dict[_Attempt, None] = {}
        self._workers: dict[UUID, _Worker] = {}
        self._results: deque[JobResult[J, R]] = deque()
        self._result_count = 0
        self._last_success = 0
        """The value of `_result_count` after the latest answer."""
        self._changed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._soon: asyncio.Handle | None = None
        self._poll = EarliestTimer(self._schedule)
        self._review_at = self._loop.time() + _REVIEW_INTERVAL
        self._stalled_for = 0.0
        """Seconds for which jobs have waited for the workers while none of them was running."""
        self._warn_at = self._loop.time() + _WARN_AFTER
        self._ramp_up_until = inf
        self._is_started = False
        self._is_paused = False
        """Whether no jobs are sent, because more results are unread than the available workers have slots."""
        self._is_closed = False

    # -- for the application

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> JobResult[J, R]:
        """Return the next result.

        Cancel: no result is lost.

        Raises:
            StateError: the node has left the mesh.
            Exception: whatever the job source raised, once the results of all earlier jobs have been returned.
        """
        if not (self._is_started or self._is_closed):
            check_loop(self._loop)
            self._start()
        while not self._results:
            if self._is_closed:
                raise StopAsyncIteration
            if self._source is None and not self._open:
                self._close()
                if self._source_error is not None:
                    raise self._source_error
                raise StopAsyncIteration
            if self._caller.is_closed:
                self._close()
                raise StateError("the node left the mesh before all jobs were done")
            check_loop(self._loop)
            self._changed.clear()
            await self._changed.wait()
        if self._is_paused:
            self._schedule()
        return self._results.popleft()

    def _take_ready(self) -> list[JobResult[J, R]]:
        """Return the further results that have arrived, for `covey.blocking`, where each wait is costly."""
        results = list(self._results)
        self._results = deque()
        return results

    async def aclose(self) -> None:
        """Start no more jobs, and cancel those that are running."""
        check_loop_to_close(self._loop)
        self._close()

    async def __aenter__(self) -> Self:
        check_loop(self._loop)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _start(self) -> None:
        self._is_started = True
        self._bus.add_interceptor(self._handle_event)
        self._caller.observers.append(self._schedule)
        if isinstance(self._source, AsyncIterator):
            self._reader = self._loop.create_task(self._read(self._source), name=f"jobs for {self._service}")
        self._schedule()

    def _close(self) -> None:
        if self._is_started and not self._is_closed:
            self._bus.remove_interceptor(self._handle_event)
            self._caller.observers.remove(self._schedule)
        self._is_closed = True
        self._changed.set()
        self._stop_background()
        # Cancelling an older one first could start a newer one.
        for attempt in reversed(list(self._attempts)):
            self._cancel(attempt)

    def _stop_background(self) -> None:
        self._poll.cancel()
        timers = [attempt.timer for attempt in self._attempts]
        for pending in (self._reader, self._soon, *timers):
            if pending is not None:
                pending.cancel()

    # -- the source

    def _read_ahead(self) -> None:
        """Fill the queue to its target length, either directly or through the reader task."""
        if self._reader is not None:
            self._has_demand.set()
            return
        source = self._source
        if isinstance(source, Iterator):
            try:
                while self._needs_job():
                    self._add(next(source))
            except StopIteration:
                self._end_source(None)
            except Exception as error:
                self._end_source(error)

    async def _read(self, source: AsyncIterator[J]) -> None:
        try:
            while True:
                while not self._needs_job():
                    self._has_demand.clear()
                    await self._has_demand.wait()
                self._add(await anext(source))
                self._schedule()
        except StopAsyncIteration:
            self._end_source(None)
        except Exception as error:
            self._end_source(error)
        except asyncio.CancelledError:
            self._end_source(StateError("the source of the jobs was cancelled"))
            raise
        finally:
            if isinstance(source, ThreadedIterator):
                source.close()

    def _needs_job(self) -> bool:
        return len(self._queue) < self._wanted

    def _end_source(self, error: BaseException | None) -> None:
        self._source = None
        self._source_error = error
        self._changed.set()

    def _add(self, request: J) -> None:
        """Queue a job, or report that it cannot be sent."""
        try:
            job = _Job(request, *encode_content(request, self._encoding))
        except Exception as error:
            self._results.append(JobResult(request, error=error))
            self._changed.set()
            self._schedule()
            self._wanted -= 1  # Otherwise an endless source of such jobs would be read without a pause.
        else:
            self._open.add(job)
            self._queue.append(job)

    # -- scheduling

    def _handle_event(self, event: AnyEvent) -> bool:
        if isinstance(event, Offered | Withdrew | Evasive | Recovered | Exited):
            self._schedule()
        return False

    def _schedule(self) -> None:
        if self._soon is None and not self._is_closed:
            self._soon = self._loop.call_soon(self._dispatch)

    def _dispatch(self) -> None:
        """Fill the free slots of all workers, unless the application is reading results too slowly."""
        self._soon = None
        if self._caller.is_closed:
            self._stop_background()
            self._changed.set()
            return
        now = self._loop.time()
        self._update_workers(now)
        self._restrict_failing()
        available = [worker for worker in self._workers.values() if self._is_available(worker, now)]
        self._is_paused = len(self._results) > sum(worker.capacity for worker in available)
        if not self._is_paused:
            self._wanted = _free_slots(available) + 1  # The extra job detects the end of the source early.
            self._read_ahead()
            self._caller.sender.will_flush = True
            try:
                has_sent = True
                while has_sent:
                    share = 1 if self._is_ramping_up(now) else inf
                    has_sent = self._fill(available, share, now)
            finally:
                self._caller.sender.flush()
            self._wanted = min(self._wanted, _free_slots(available) + 1)
        if now >= self._review_at:
            self._review_at = now + _REVIEW_INTERVAL
            self._recall_waiting(available, now)
            self._measure_stall()
        start_limit = inf if self._timeout is None else max(_LONG_SILENCE, self._timeout)
        if self._stalled_for > start_limit:
            self._fail_waiting(now)
        due = min(self._review_at, self._warn_at)
        if len(available) < len(self._workers):
            due = min(due, now + _POLL_INTERVAL)
        self._poll.set(due)

    def _is_available(self, worker: _Worker, now: float) -> bool:
        if not self._caller.can_send(worker.peer, self._service):
            return False
        if worker.peer.liveness is not Liveness.ALIVE:
            return False
        if now < worker.paused_until:
            return False  # It has just refused a job.
        if worker.is_restricted:
            return worker.is_due_for_trial(now, self._result_count)
        return True

    def _restrict_failing(self) -> None:
        """Keep jobs from workers that fail them. A worker that fails at once is always free, and would get most."""
        workers = self._workers.values()
        has_good_worker = any(worker.is_good for worker in workers)
        for worker in workers:
            # If all of them fail, the jobs are to blame.
            worker.is_restricted = has_good_worker and worker.failures >= _FAILURE_STREAK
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

    def _fill(self, workers: list[_Worker], share: float, now: float) -> bool:
        """Assign jobs round-robin, least loaded worker first; return whether any job was sent."""
        queued = len(self._queue) + len(self._last_tries)
        free = sorted(workers, key=lambda worker: len(worker.running))
        turns = deque((worker, worker.usable_slots(share)) for worker in free)
        while turns:
            worker, limit = turns[0]
            if len(worker.running) < limit and self._assign(worker, now):
                turns.rotate(-1)
            else:
                turns.popleft()
        return len(self._queue) + len(self._last_tries) < queued

    def _is_ramping_up(self, now: float) -> bool:
        """Whether jobs are held back, as the worker that connects first would otherwise get all of a short list."""
        if now >= self._ramp_up_until:
            return False
        return not all(worker.has_reported for worker in self._workers.values())

    def _update_workers(self, now: float) -> None:
        had_workers = bool(self._workers)
        present = {peer.uuid: peer for peer in self._caller.candidates(self._service)}
        for uuid in self._workers.keys() - present.keys():
            del self._workers[uuid]  # Its calls end by themselves.
        for uuid, peer in present.items():
            if uuid not in self._workers:
                self._workers[uuid] = _Worker(peer, name_of(peer, self._authority), now)
                self._stalled_for = 0.0
            worker = self._workers[uuid]
            was_alive = worker.peer.liveness is Liveness.ALIVE
            worker.update(peer, self._caller.providers.capacities.get(uuid.int), self._service)
            if was_alive:
                worker.alive_at = now
            if peer.liveness is not Liveness.ALIVE:
                self._handle_silence(worker, now - worker.alive_at)
        if self._workers:
            self._warn_at = inf
            self._ramp_up_until = min(self._ramp_up_until, now + _RAMP_UP)
        elif had_workers:
            self._warn_at = now + _WARN_AFTER
        elif now >= self._warn_at:
            self._warn_of_no_workers(now)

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

    def _handle_silence(self, worker: _Worker, seconds: float) -> None:
        """Fail the jobs that a silent worker has not started and that cannot move; they would never time out."""
        if seconds <= _LONG_SILENCE:
            return
        name = worker.peer.name
        is_overdue = self._timeout is not None and seconds > self._timeout
        if is_overdue and self._max_attempts == 1:
            unstarted = [attempt for attempt in worker.running if attempt.awaits_start]
            for attempt in unstarted:
                reason = f"its provider was silent for {seconds:.0f} s and did not start the job"
                self._finish(attempt.job, worker.name, error=CallTimeout(reason, self._service, name))
        if worker.running and not worker.has_warned:
            worker.has_warned = True
            _log.warning(
                "worker %r of service %r has been silent for %.0f s; it is busy or stopped, and keeps its jobs",
                name,
                self._service,
                seconds,
            )

    def _recall_waiting(self, available: list[_Worker], now: float) -> None:
        """Ask for the jobs back that may be waiting at one worker while another has had room."""
        for worker in self._workers.values():
            others = [other for other in available if other is not worker]
            # Only a job that has waited while another worker had room is worth moving. A worker that is full now last
            # had room when it was given a job.
            if _free_slots(others):
                room_at = now
            else:
                room_at = max((other.assigned_at for other in others), default=-inf)
            knows_recalls = self._caller.sender.accepts_bundles(worker.peer.uuid)
            newest_first = sorted(worker.running, key=lambda attempt: attempt.number, reverse=True)
            for attempt in newest_first:
                if attempt.timer is not None:
                    continue  # It has started.
                if not knows_recalls and not attempt.is_tracked:
                    continue  # It may have started, and an older worker takes a recall for a cancellation.
                if attempt.sent_at + attempt.job.patience <= room_at:
                    self._recall(attempt)

    def _recall(self, attempt: _Attempt) -> None:
        """Ask for a job back. A silent worker cannot answer, so a job with a timeout and retries moves at once."""
        if not attempt.is_recalled:
            attempt.is_recalled = self._caller.recall(attempt)
        if attempt.worker.peer.liveness is Liveness.ALIVE:
            return
        if attempt.is_replaced:
            return  # Its job has moved already.
        if attempt.is_tracked and self._max_attempts > 1:
            # The attempt keeps its slot, because its handler may have started unnoticed.
            attempt.is_replaced = True
            self._requeue(attempt.job)
            self._schedule()

    def _measure_stall(self) -> None:
        """Update `_stalled_for`. A handler whose job already has a result does not count as running."""
        is_running = any(
            attempt.timer is not None and attempt.job in self._open for attempt in self._attempts
        )
        if is_running or not self._workers:
            self._stalled_for = 0.0
        elif self._open and not self._is_paused:
            self._stalled_for += _REVIEW_INTERVAL  # The clock would also count a stall of this process.

    def _fail_waiting(self, now: float) -> None:
        """Fail the jobs that no worker starts. A new job still gets a moment in a free slot."""
        reason = (
            f"no provider has started a job for {self._stalled_for:.0f} s; they are all occupied or silent"
        )
        waiting = [attempt.job for attempt in self._attempts if attempt.sent_at + _PATIENCE <= now]
        for job in [*waiting, *self._last_tries, *self._queue]:
            if job in self._open:
                self._dequeue(job)
                self._finish(job, "", error=CallTimeout(reason, self._service))

    def _assign(self, worker: _Worker, now: float) -> bool:
        """Send the next job to a worker; return whether there was one for it, and room."""
        if not self._caller.can_send(worker.peer, self._service):
            return False
        job = self._take_job(worker)
        if job is None:
            return False
        # The timeout runs from the start of the handler, which only a worker that states a capacity can report.
        is_tracked = self._timeout is not None and worker.offered is not None
        attempt = _Attempt(
            self,
            job,
            worker,
            now,
            is_tracked,
            service=self._service,
            peer=worker.peer,
            properties=self._properties,
        )
        self._attempts[attempt] = None
        worker.running.add(attempt)
        worker.assigned_at = now
        if worker.is_restricted:
            worker.trials += 1
        job.attempts.append(attempt)

        if self._timeout is None:
            self._caller.send(attempt, job.content, job.encoding)
        elif is_tracked:
            # The job fails if its worker is silent for too long, and must not start when the worker is back.
            time_limit = min(self._timeout, MAX_TIMEOUT)
            arrival_limit = max(_LONG_SILENCE, time_limit)
            self._caller.send(attempt, job.content, job.encoding, arrival_limit, time_limit)
        else:
            self._start_timer(attempt)  # This worker will not report the start.
            self._caller.send(attempt, job.content, job.encoding)
        return True

    def _take_job(self, worker: _Worker) -> _Job | None:
        """Remove the next job for a worker from its queue.

        Jobs that lost their workers together must not share the last attempt: one of them may be causing the crash.
        """
        if self._last_tries and not any(other.job.losses for other in worker.running):
            return self._last_tries.popleft()
        if not self._queue:
            return None
        if self._queue[0].losses and self._has_last_try(worker):
            return None
        return self._queue.popleft()

    def _has_last_try(self, worker: _Worker) -> bool:
        return any(self._is_last_try(attempt.job) for attempt in worker.running)

    def _is_last_try(self, job: _Job) -> bool:
        return job.losses > 0 and job.losses == self._max_attempts - 1

    def _requeue(self, job: _Job) -> None:
        if self._is_last_try(job):
            self._last_tries.appendleft(job)
        else:
            self._queue.appendleft(job)

    def _dequeue(self, job: _Job) -> None:
        for queue in (self._queue, self._last_tries):
            if job in queue:
                queue.remove(job)

    # -- attempts

    def _start_timer(self, attempt: _Attempt) -> None:
        if self._timeout is None or attempt.timer is not None:
            return
        if attempt not in attempt.worker.running:
            return  # It has ended, or its worker was lost.
        self._stalled_for = 0.0
        attempt.timer = self._loop.call_later(self._timeout, self._handle_timeout, attempt)

    def _handle_timeout(self, attempt: _Attempt) -> None:
        job = attempt.job
        worker = attempt.worker
        if attempt.is_tracked:
            # The slot stays occupied until the worker confirms, as a handler may be unable to stop.
            job.attempts.remove(attempt)
            worker.stuck.add(attempt)
        if attempt.is_replaced:
            self._dequeue(job)  # It was requeued, and must not run again once it has a result.
        error = CallTimeout(f"no answer within {self._timeout:g} s", self._service, worker.peer.name)
        self._fail_at(worker, job, error)
        if attempt.is_tracked:
            self._caller.cancel(attempt)

    def _handle_outcome(self, attempt: _Attempt, outcome: Answer | Exception) -> None:
        if attempt not in self._attempts or self._caller.is_closed:
            return
        job = attempt.job
        worker = attempt.worker
        self._schedule()
        is_current = job in self._open and not attempt.is_replaced
        if is_current and isinstance(outcome, ProviderGone):
            self._handle_loss(attempt, outcome)
            return
        self._release(attempt)
        if job not in self._open:
            self._stalled_for = 0.0  # A slot that was held after a timeout is free again.
        elif isinstance(outcome, Answer):
            self._handle_answer(attempt, outcome)
        elif attempt.is_replaced:
            return  # The attempt that replaced this one determines the result.
        elif isinstance(outcome, NotStarted):
            self._handle_refusal(attempt)
        else:
            self._fail_at(worker, job, outcome)

    def _fail_at(self, worker: _Worker, job: _Job, error: Exception) -> None:
        """Report a failure for which the worker may be to blame."""
        self._finish(job, worker.name, error=error)
        worker.failures += 1
        worker.failed_at = self._loop.time()
        worker.results_at_failure = self._result_count

    def _handle_answer(self, attempt: _Attempt, answer: Answer) -> None:
        job = attempt.job
        worker = attempt.worker
        worker.capacity = answer.capacity or 1
        if attempt.is_replaced:
            self._dequeue(job)
        try:
            value = read_value(answer.encoding, answer.data, self._kind)
        except Exception as error:  # The application's type may raise anything.
            self._fail_at(worker, job, error)
            return
        self._finish(job, worker.name, value)
        worker.failures = 0
        worker.trials = 0
        self._last_success = self._result_count

    def _handle_refusal(self, attempt: _Attempt) -> None:
        job = attempt.job
        pause = _POLL_INTERVAL
        if attempt.is_recalled:
            pause = _PATIENCE  # Its slot is free now, but a new job would only wait there too.
            job.patience = 2 * job.patience
        attempt.worker.paused_until = self._loop.time() + pause
        self._requeue(job)

    def _handle_loss(self, attempt: _Attempt, error: ProviderGone) -> None:
        job = attempt.job
        worker = attempt.worker
        was_recalled = attempt.is_recalled and attempt.awaits_start
        if attempt.code == CANCELLED and was_recalled:
            self._release(attempt)  # This is how an older worker returns a recalled job.
            self._handle_refusal(attempt)
            return
        has_free_retry = self._max_attempts > 1 and job.withdrawals < _MAX_WITHDRAWALS
        if attempt.code == WITHDRAWN and has_free_retry:
            job.withdrawals += 1
        else:
            job.losses += 1
        if job.losses >= self._max_attempts:
            if job.losses > 1:
                reason = f"{error.reason}; gave up after {job.losses} attempts"
                error = ProviderGone(reason, error.service, error.peer)
            self._release(attempt)
            self._finish(job, worker.name, error=error)
            return
        # The attempt stays open: the worker may come back with the answer, which counts if it is the first one.
        attempt.is_replaced = True
        self._vacate(attempt)
        self._requeue(job)

    def _finish(self, job: _Job, worker: str, value: Any = None, error: Exception | None = None) -> None:
        """Report the result of a job that is not queued, and cancel its attempts."""
        self._open.remove(job)
        self._result_count += 1
        while job.attempts:
            self._cancel(job.attempts[-1])
        request: Any = job.request
        if not self._results:
            self._changed.set()
        self._results.append(JobResult(request, value, error, worker))
        self._schedule()

    def _cancel(self, attempt: _Attempt) -> None:
        self._release(attempt)
        self._caller.cancel(attempt)

    def _vacate(self, attempt: _Attempt) -> None:
        """Free the slot of an attempt, and stop its timer. Its answer is still accepted."""
        if attempt.timer is not None:
            attempt.timer.cancel()
            attempt.timer = None
        attempt.worker.running.discard(attempt)
        attempt.worker.stuck.discard(attempt)

    def _release(self, attempt: _Attempt) -> None:
        """Forget an attempt, without notifying its worker."""
        self._vacate(attempt)
        self._attempts.pop(attempt, None)
        if attempt in attempt.job.attempts:
            attempt.job.attempts.remove(attempt)
        self._caller.end(attempt)


def _free_slots(workers: Iterable[_Worker]) -> int:
    return sum(max(0, worker.capacity - len(worker.running)) for worker in workers)
