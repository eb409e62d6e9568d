"""Distributes jobs over all nodes that offer a service, and returns the results as they complete.

::

    source ──► queue ──► attempt at a worker with a free slot ──► result
                 ▲                      │
                 └── refused, or the worker is lost and attempts are left

A worker keeps its jobs as long as it is a peer. The failure detector keeps a silent peer with open calls while its
machine answers, so a busy worker is never replaced.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from functools import partial
from math import inf
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar
from uuid import UUID

from covey.errors import CallTimeout, InvalidValue, ProviderGone, StateError
from covey.system.threads import ThreadedIterator
from covey.values import Value

from ..events import AnyEvent, Evasive, Exited, Offered, Recovered, Withdrew
from ..peer import Liveness, Peer
from ..streams import EventHub
from ..topics.values import EncodingName
from .client import Caller, NotStarted
from .messages import Answer, Request
from .values import encode_request, read_value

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
_OFFERS_TIMEOUT = 3.0
"""Seconds after which a worker that has not reported its capacity gets one job anyway."""
_RAMP_UP = 1.0
"""Seconds for which the first workers get only one job each while others have not reported their capacity yet."""
_LONG_SILENCE = 60.0
"""Seconds after which a silent worker that holds jobs is logged."""
_WARN_AFTER = 5.0
"""Seconds without any worker before a warning is logged."""


class JobResult(Value, Generic[J, R], frozen=True):
    """The outcome of one job of `Node.map`."""

    job: J
    """The job, as the source yielded it."""
    value: R = None  # type: ignore[assignment]
    """The answer; None if the job failed."""
    error: Exception | None = None
    """Why it failed: what the worker's handler raised (`ServiceError`), or what kept it from answering."""
    worker: str = ""
    """The name of the node that ran it."""

    __class_getitem__ = classmethod(GenericAlias)  # type: ignore[var-annotated]  # `R` may be omitted.


class _Job:
    """A job that has no result yet.

    Attributes:
        attempts: the call that is running, and earlier ones whose lost workers may still answer.
        losses: how often its worker was lost.
    """

    __slots__ = ("attempts", "content", "encoding", "losses", "request")

    def __init__(self, request: object, encoding: EncodingName | None) -> None:
        self.request = request
        self.encoding, self.content = encode_request(request, encoding)
        self.attempts: list[_Attempt] = []
        self.losses = 0


class _Attempt:
    """One call for a job."""

    __slots__ = ("answer", "is_replaced", "is_tracked", "job", "number", "timer", "worker")
    number: int
    answer: asyncio.Future[Answer]

    def __init__(self, job: _Job, worker: _Worker, *, is_tracked: bool) -> None:
        self.job = job
        self.worker = worker
        self.is_tracked = is_tracked
        self.is_replaced = False
        """Whether its job was requeued, so that only a successful answer still counts."""
        self.timer: asyncio.TimerHandle | None = None

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()


class _Worker:
    """A node that offers the service.

    Attributes:
        offered: the capacity in its offers; None before they arrive, and for older nodes.
        capacity: the latest capacity that it reported, in its offers or in an answer.
        running: the attempts that occupy its slots.
        paused_until: loop time before which it gets no jobs.
        alive_at: the last loop time at which it was known to be alive.
    """

    def __init__(self, peer: Peer, now: float) -> None:
        self.peer = peer
        self.offered: int | None = None
        self.capacity = 1
        self.running: set[_Attempt] = set()
        self.paused_until = 0.0
        self.alive_at = now
        self.has_warned = False
        self._offers_due = now + _OFFERS_TIMEOUT

    def update(self, peer: Peer, capacities: dict[str, int] | None, service: str) -> None:
        """Refresh the peer snapshot and its offered capacity."""
        self.peer = peer
        if capacities is not None:
            self._offers_due = 0.0
            offered = capacities.get(service)
            if offered != self.offered:
                self.offered, self.capacity = offered, offered or 1

    @property
    def has_reported(self) -> bool:
        return not self._offers_due

    def is_available(self, now: float) -> bool:
        return self.peer.liveness is Liveness.ALIVE and now >= max(self.paused_until, self._offers_due)


class Jobs(Generic[J, R]):
    """The results of `Node.map` as they complete: `async for result in node.map(...)`.

    The jobs start when iteration begins. Leaving the `async with` block cancels any that are still running.
    """

    __class_getitem__ = classmethod(GenericAlias)  # type: ignore[var-annotated]  # `R` may be omitted.

    def __init__(
        self,
        services: ServiceDispatcher,
        hub: EventHub,
        service: str,
        jobs: Iterable[J] | AsyncIterable[J],
        *,
        attempts: int,
        timeout: float | None,
        encoding: EncodingName | None,
        kind: Any,
    ) -> None:
        self._caller: Caller = services.caller
        self._hub = hub
        self._service = service
        self._max_attempts = attempts
        self._timeout = timeout
        self._encoding = encoding
        self._kind = kind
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
        self._attempts: set[_Attempt] = set()
        self._workers: dict[UUID, _Worker] = {}
        self._results: deque[JobResult[J, R]] = deque()
        self._changed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._soon: asyncio.Handle | None = None
        self._poll: asyncio.TimerHandle | None = None
        self._warn_at = self._loop.time() + _WARN_AFTER
        self._ramp_up_until = inf
        self._is_started = self._is_paused = self._is_closed = False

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
            self._start()
        while not self._results:
            if self._is_closed:
                raise StopAsyncIteration
            if self._source is None and not self._open:
                self._close()
                raise self._source_error or StopAsyncIteration
            if self._caller.is_closed:
                self._close()
                raise StateError("the node left the mesh before all jobs were done")
            self._changed.clear()
            await self._changed.wait()
        if self._is_paused:
            self._schedule()
        return self._results.popleft()

    async def aclose(self) -> None:
        """Start no more jobs, and cancel those that are running."""
        self._close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._close()

    def _start(self) -> None:
        self._is_started = True
        self._hub.add_interceptor(self._handle_event)
        self._caller.observers.add(self._schedule)
        if isinstance(self._source, AsyncIterator):
            self._reader = self._loop.create_task(self._read(self._source), name=f"jobs for {self._service}")
        self._schedule()

    def _close(self) -> None:
        if self._is_started and not self._is_closed:
            self._hub.remove_interceptor(self._handle_event)
            self._caller.observers.discard(self._schedule)
        self._is_closed = True
        self._changed.set()
        self._stop_background()
        for attempt in list(self._attempts):
            self._cancel(attempt)

    def _stop_background(self) -> None:
        for pending in (self._reader, self._soon, self._poll):
            if pending is not None:
                pending.cancel()

    # -- the source

    def _read_ahead(self) -> None:
        """Fill the queue to its target length, either directly or through the reader task."""
        if self._reader is not None:
            self._has_demand.set()
            return
        while self._needs_job() and isinstance(self._source, Iterator):
            try:
                self._add(next(self._source))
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
        self._source, self._source_error = None, error
        self._changed.set()

    def _add(self, request: J) -> None:
        """Queue a job, or report that it cannot be sent."""
        try:
            job = _Job(request, self._encoding)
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
        if self._poll is not None:
            self._poll.cancel()
        if self._caller.is_closed:
            self._stop_background()
            self._changed.set()
            return
        now = self._loop.time()
        self._update_workers(now)
        available = [worker for worker in self._workers.values() if worker.is_available(now)]
        if len(available) < len(self._workers):
            self._poll = self._loop.call_later(_POLL_INTERVAL, self._schedule)
        elif not self._workers and self._warn_at < inf:
            self._poll = self._loop.call_at(self._warn_at, self._schedule)
        self._is_paused = len(self._results) > sum(worker.capacity for worker in available)
        if self._is_paused:
            return
        self._wanted = _free_slots(available) + 1  # The extra job detects the end of the source early.
        self._read_ahead()
        share = 1 if self._is_ramping_up(now) else inf
        while self._fill(available, share, now):
            pass
        self._wanted = min(self._wanted, _free_slots(available) + 1)

    def _fill(self, workers: list[_Worker], share: float, now: float) -> bool:
        """Assign jobs round-robin, least loaded worker first; return whether any job was sent."""
        before = len(self._attempts)
        free = sorted(
            (worker for worker in workers if worker.is_available(now)), key=lambda worker: len(worker.running)
        )
        while free:
            free = [
                worker
                for worker in free
                if len(worker.running) < min(worker.capacity, share) and self._assign(worker)
            ]
        return len(self._attempts) > before

    def _is_ramping_up(self, now: float) -> bool:
        """Whether jobs are held back, as the worker that connects first would otherwise get all of a short list."""
        return now < self._ramp_up_until and not all(worker.has_reported for worker in self._workers.values())

    def _update_workers(self, now: float) -> None:
        had_workers = bool(self._workers)
        present = {peer.uuid: peer for peer in self._caller.candidates(self._service)}
        for uuid in self._workers.keys() - present.keys():
            del self._workers[uuid]  # Its calls fail by themselves.
        for uuid, peer in present.items():
            if uuid not in self._workers:
                self._workers[uuid] = _Worker(peer, now)
                self._caller.connect(peer)
            worker = self._workers[uuid]
            was_alive = worker.peer.liveness is Liveness.ALIVE
            worker.update(peer, self._caller.providers.capacities.get(uuid), self._service)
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
            self._warn_at = inf
            _log.warning("no node offers the service %r; its jobs are waiting for one", self._service)

    def _handle_silence(self, worker: _Worker, seconds: float) -> None:
        """Requeue or fail the jobs that a silent worker has not started; their timeouts would never expire there."""
        name = worker.peer.name
        for attempt in [other for other in worker.running if other.is_tracked and other.timer is None]:
            if self._max_attempts > 1:
                attempt.is_replaced = True
                worker.running.remove(attempt)
                self._caller.cancel(attempt.number)
                self._requeue(attempt.job)
            elif seconds > max(_LONG_SILENCE, self._timeout or 0):
                reason = f"its provider was silent for {seconds:.0f} s and did not start the job"
                self._finish(attempt, error=CallTimeout(reason, self._service, name))
        if seconds > _LONG_SILENCE and worker.running and not worker.has_warned:
            worker.has_warned = True
            _log.warning(
                "worker %r of service %r has been silent for %.0f s; it is busy or stopped, and keeps its jobs",
                name,
                self._service,
                seconds,
            )

    def _assign(self, worker: _Worker) -> bool:
        """Send the next job to a worker; return whether there was one for it."""
        # Jobs that lost their workers together must not share the last attempt: one of them may be causing the crash.
        if self._last_tries and not any(other.job.losses for other in worker.running):
            job = self._last_tries.popleft()
        elif self._queue and not (self._queue[0].losses and self._has_last_try(worker)):
            job = self._queue.popleft()
        else:
            return False
        attempt = _Attempt(job, worker, is_tracked=self._timeout is not None and worker.offered is not None)
        request = Request(0, self._service, 0.0, job.content, job.encoding, attempt.is_tracked)
        try:
            attempt.number, answer = self._caller.send(
                worker.peer, request, 0.0, partial(self._start_timer, attempt)
            )
        except NotStarted:
            self._refused(job, worker)
            return False
        self._attempts.add(attempt)
        worker.running.add(attempt)
        job.attempts.append(attempt)
        self._await_answer(attempt, answer)
        if not attempt.is_tracked:
            self._start_timer(attempt)
        return True

    def _has_last_try(self, worker: _Worker) -> bool:
        return any(self._is_last_try(attempt.job) for attempt in worker.running)

    def _is_last_try(self, job: _Job) -> bool:
        return 0 < job.losses == self._max_attempts - 1

    def _requeue(self, job: _Job) -> None:
        (self._last_tries if self._is_last_try(job) else self._queue).appendleft(job)

    def _refused(self, job: _Job, worker: _Worker) -> None:
        worker.paused_until = self._loop.time() + _POLL_INTERVAL
        self._requeue(job)
        self._schedule()

    # -- attempts

    def _await_answer(self, attempt: _Attempt, answer: asyncio.Future[Answer]) -> None:
        attempt.answer = answer
        answer.add_done_callback(partial(self._handle_outcome, attempt))

    def _start_timer(self, attempt: _Attempt) -> None:
        if self._timeout is not None and attempt.timer is None and not attempt.is_replaced:
            attempt.timer = self._loop.call_later(self._timeout, self._handle_timeout, attempt)

    def _handle_timeout(self, attempt: _Attempt) -> None:
        if attempt.answer.done() or attempt.job not in self._open:
            return
        if attempt.is_tracked:
            # The slot stays occupied until the worker confirms, as a handler may be unable to stop.
            attempt.job.attempts.remove(attempt)
            self._caller.cancel(attempt.number)
        name = attempt.worker.peer.name
        self._finish(attempt, error=CallTimeout(f"no answer within {self._timeout:g} s", self._service, name))

    def _handle_outcome(self, attempt: _Attempt, answer: asyncio.Future[Answer]) -> None:
        error = answer.exception()
        if attempt not in self._attempts:
            return
        job, worker = attempt.job, attempt.worker
        self._release(attempt)
        self._schedule()
        if job not in self._open:
            return
        if error is None:
            self._handle_answer(attempt, answer.result())
        elif attempt.is_replaced:
            return  # The attempt that replaced this one determines the result.
        elif isinstance(error, NotStarted):
            self._refused(job, worker)
        elif isinstance(error, ProviderGone):
            self._handle_loss(attempt, error)
        else:
            assert isinstance(error, Exception)
            self._finish(attempt, error=error)

    def _handle_answer(self, attempt: _Attempt, answer: Answer) -> None:
        attempt.worker.capacity = max(1, answer.capacity)
        try:
            value = read_value(answer.encoding, answer.data, self._kind)
        except InvalidValue as error:
            self._finish(attempt, error=error)
        else:
            self._finish(attempt, value)

    def _handle_loss(self, attempt: _Attempt, error: ProviderGone) -> None:
        job = attempt.job
        job.losses += 1
        if job.losses >= self._max_attempts:
            if job.losses > 1:
                error = ProviderGone(
                    f"{error.reason}; gave up after {job.losses} attempts", error.service, error.peer
                )
            self._finish(attempt, error=error)
            return
        self._requeue(job)
        # The worker may come back with the answer, which counts if it is the first one.
        attempt.is_replaced = True
        self._attempts.add(attempt)
        job.attempts.append(attempt)
        self._await_answer(attempt, self._caller.expect(attempt.number, attempt.worker.peer, self._service))

    def _finish(self, attempt: _Attempt, value: Any = None, error: Exception | None = None) -> None:
        """Report the result of a job, and cancel its other attempts."""
        job = attempt.job
        self._open.remove(job)
        if attempt.is_replaced:
            for queue in (self._queue, self._last_tries):
                if job in queue:
                    queue.remove(job)
        for other in list(job.attempts):
            self._cancel(other)
        request: Any = job.request
        self._results.append(JobResult(request, value, error, attempt.worker.peer.name))
        self._changed.set()
        self._schedule()

    def _cancel(self, attempt: _Attempt) -> None:
        if not self._caller.is_closed:
            self._caller.cancel(attempt.number)
        self._release(attempt)

    def _release(self, attempt: _Attempt) -> None:
        attempt.stop_timer()
        self._attempts.remove(attempt)
        attempt.worker.running.discard(attempt)
        if attempt in attempt.job.attempts:
            attempt.job.attempts.remove(attempt)
        self._caller.end(attempt.number)


def _free_slots(workers: Iterable[_Worker]) -> int:
    return sum(max(0, worker.capacity - len(worker.running)) for worker in workers)
