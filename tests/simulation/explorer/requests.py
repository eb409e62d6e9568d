"""Numbered calls, streams and jobs, and the invariants that their handlers and outcomes must satisfy."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

import covey
from covey.mesh.services.jobs import DEFAULT_ATTEMPTS

from .streams import payload

DRAIN_TIME = 5.0
"""Seconds that running calls get when their service stops."""
_MAX_UNREAD_SIZE = 5 << 20
"""Bytes by which a stream's handler may be ahead of its reader: the manual's 4 MiB, and the items in progress."""
_SLOW_ROUND_TRIP = 1.5
"""Seconds that a round trip takes through the full queue of a throttled port."""


@dataclass(eq=False)
class Request:
    """A call, stream or job. Its number is its value, by which a handler finds it.

    Attributes:
        seconds: how long its handler works.
        allowed_starts: how often a handler may start.
        workers: the runs at which a handler has started.
        was_cut_off: whether a handler was cancelled.
        item_count: how many items it has if it is a stream.
        is_paused: whether its reader takes a break.
        ended_at: when its caller had an outcome, or stopped waiting.
    """

    number: int
    began_at: float
    timeout: float
    seconds: float
    allowed_starts: float = 1
    is_job: bool = False
    workers: list = field(default_factory=list)
    was_cut_off: bool = False
    ended_at: float = inf
    has_timed_out: bool = False
    properties: dict = field(default_factory=dict)
    item_count: int = 0
    item_size: int = 0
    items_made: int = 0
    items_read: int = 0
    is_paused: bool = False


class Requests:
    """Makes and checks the calls and jobs of one run."""

    def __init__(self, run):
        self._run = run
        self._scenario = run.scenario
        self._invariants = run.scenario.invariants
        self._fail = run.scenario.timeline.violation
        self._requests = []

    @property
    def last(self):
        return self._requests[-1]

    def _create(self, timeout, seconds, **options):
        number = len(self._requests)
        self._requests.append(Request(number, self._scenario.now, timeout or inf, seconds, **options))
        return self.last

    def _describe(self, request):
        if request.is_job:
            kind = "job"
        elif request.item_count:
            kind = "stream"
        else:
            kind = "call"
        return f"{kind} {request.number} of {self._run.name}"

    # At the provider

    @contextmanager
    def handling(self, worker, call):
        """Check a handler that runs at `worker` for this run. Yields the request."""
        request = self._requests[call.value]
        started_at = self._scenario.now
        request.workers.append(worker)
        self._check_starts(request)
        self._check_deadline(request, worker, call)
        if dict(call.properties) != request.properties:
            self._fail("values", f"{self._describe(request)} has the properties {dict(call.properties)}")
        try:
            yield request
        except asyncio.CancelledError, GeneratorExit:
            request.was_cut_off = True
            self._note_cancellation(request, worker, started_at)
            raise
        finally:
            self._check_completion(request, worker)

    def note_item(self, request):
        """Record that a stream's handler yields an item. A slow reader must hold it back."""
        request.items_made += 1
        if (unread := (request.items_made - request.items_read) * request.item_size) > _MAX_UNREAD_SIZE:
            self._fail("streams", f"{self._describe(request)} has {unread} unread bytes")

    def _check_deadline(self, request, worker, call):
        """No call starts after its timeout. The tolerance is a round trip, which a fault may have prolonged."""
        if request.is_job:
            return  # Its timeout counts from the start of its handler.
        now = self._scenario.now
        invariants = self._invariants
        is_settled = invariants.is_settled(self._run, worker, request.began_at)
        tolerance = invariants.slack + (0 if is_settled else _SLOW_ROUND_TRIP)
        if request.has_timed_out and now > request.ended_at + tolerance:
            late = now - request.ended_at
            self._fail(
                "deadlines", f"{worker.name} starts {self._describe(request)} {late:.2f} s after its timeout"
            )
        if is_settled and not request.item_count:
            remaining = inf if call.remaining is None else call.remaining
            expected = request.began_at + request.timeout - now
            # A provider errs on the early side, by as long as the reading of its clock was on its way.
            started_at = max(self._run.started_at, worker.started_at)
            was_disturbed = self._scenario.faults.calm_since(self._run, worker) > started_at
            least = 0 if was_disturbed else expected - invariants.connecting_time
            if not least <= remaining <= expected + tolerance:
                self._fail(
                    "deadlines", f"{self._describe(request)} has {remaining:.2f} s left, not {expected:.2f}"
                )

    def _check_starts(self, request):
        starts = len(request.workers)
        allowed = request.allowed_starts
        if starts > allowed:
            self._fail("handlers", f"{self._describe(request)} ran {starts} times, not {allowed}")

    def _note_cancellation(self, request, worker, started_at):
        arguments = request, worker, started_at, self._scenario.now
        if worker.is_alive:
            worker.soon(self._check_cancellation, *arguments)
        else:
            self._check_cancellation(*arguments)

    def _check_cancellation(self, request, worker, started_at, cancelled_at):
        """A handler is cancelled only if its caller has gone or stopped waiting, or if draining takes too long."""
        caller = self._run
        slack = self._invariants.slack
        deadline = (started_at if request.is_job else request.began_at) + request.timeout
        is_abandoned = (
            min(request.ended_at, deadline - slack, caller.left_at, caller.killed_at) <= cancelled_at
        )
        is_separated = (
            worker.exits.get(caller.name, -inf) >= started_at
            or caller.exits.get(worker.name, -inf) >= request.began_at
        )
        is_drained = cancelled_at >= worker.left_at + DRAIN_TIME
        # A worker that leaves no longer reads its events, so it may have lost the caller without showing that.
        may_be_separated = worker.left_at < inf and self._scenario.faults.may_separate(worker, caller)
        if not (is_abandoned or is_separated or is_drained or may_be_separated):
            name = "draining" if worker.left_at <= cancelled_at else "handlers"
            self._fail(name, f"{worker.name} cancels {self._describe(request)}, which is still wanted")

    def _check_completion(self, request, worker):
        is_overdue = self._scenario.now > request.ended_at + self._invariants.slack
        if is_overdue and self._invariants.is_settled(self._run, worker, request.began_at):
            self._fail("handlers", f"{worker.name} goes on with {self._describe(request)}, which has ended")

    # At the caller

    async def echo(self, member, **options):
        """Call the service that only one member offers. Return the error, or None for an answer."""
        return await self._call(f"echo/{member.name}", member.runs, 0.0, **options)

    async def call_worker(self, seconds, **options):
        """Have any worker work for some seconds. Return the error, or None for an answer."""
        return await self._call("work", self._scenario.runs.values(), seconds, **options)

    async def stream(self, count, interval, *, timeout, size=0, wanted=inf, pause=0.0):
        """Read a stream of any worker. Return the error, or None if it has ended or had the `wanted` items.

        The handler sleeps for `interval` before each item, and the reader for `pause` after its first.
        """
        request = self._create(
            timeout, count * interval, item_count=count, item_size=size, is_paused=pause > 0
        )

        async def read():
            async with self._run.node.stream("items", request.number, timeout=timeout) as items:
                try:
                    await self._read_items(request, items, wanted, pause)
                finally:
                    request.ended_at = self._scenario.now  # Leaving the block may take a while.

        return await self._await(request, read(), "items", self._scenario.runs.values())

    async def _read_items(self, request, items, wanted, pause):
        async for item in items:
            if item != payload(request.items_read, request.item_size):
                self._fail("streams", f"{self._describe(request)} has a wrong item {request.items_read}")
            request.items_read += 1
            if request.items_read >= wanted:
                return
            if request.items_read == 1:
                await asyncio.sleep(pause)
        if request.items_read != request.item_count:
            self._fail("streams", f"{self._describe(request)} ends after {request.items_read} items")

    async def _call(self, service, providers, seconds, *, timeout, peer=None):
        request = self._create(timeout, seconds)

        async def call():
            options = {"timeout": timeout, "peer": peer, "properties": request.properties}
            self._check_answer(request, await self._run.node.call(service, request.number, **options))

        request.properties["trace"] = str(request.number)
        return await self._await(request, call(), service, providers)

    async def _await(self, request, outcome, service, providers):
        try:
            await outcome
        except (covey.NoRoute, covey.CallRefused, covey.CallTimeout, covey.ProviderGone) as error:
            request.has_timed_out = isinstance(error, covey.CallTimeout)
            self._check_error(request, error, service, providers)
            return error
        finally:
            request.ended_at = min(request.ended_at, self._scenario.now)
        return None

    def _check_answer(self, request, answer):
        if answer != request.number or not request.workers:
            self._fail("values", f"{self._describe(request)} has the answer {answer!r}")

    def _check_error(self, request, error, service, providers):
        if isinstance(error, covey.NoRoute | covey.CallRefused):
            request.allowed_starts = 0
            self._check_starts(request)
        if (
            isinstance(error, covey.CallTimeout)
            and self._scenario.now < request.began_at + request.timeout - 0.01
        ):
            self._fail("calls", f"{self._describe(request)} times out early")
        providers = [run for run in providers if run is not self._run and service in run.services]
        if providers and not self._explains_call(request, error, providers):
            self._fail("calls", f"{self._describe(request)} fails without a fault: {error!r}")

    def _explains_call(self, request, error, providers):
        caller = self._run
        invariants = self._invariants
        # A dead provider may stay listed until the longest timeouts have passed.
        since = request.began_at - invariants.CLEANUP_TIME
        if any(since < run.killed_at < inf for run in providers):
            return True
        recent = [run for run in providers if min(run.left_at, run.killed_at) > since]
        if not all(invariants.is_settled(caller, run, request.began_at) for run in recent):
            return True
        if isinstance(error, covey.CallTimeout):
            waiting = sum(other.seconds for other in self._overlapping(request))
            return waiting + invariants.connecting_time > request.timeout
        if isinstance(error, covey.ProviderGone):
            return request.was_cut_off  # `_check_cancellation` judges that.
        return not any(run.is_alive for run in providers)

    def _overlapping(self, request):
        """Return the requests of all runs that may have occupied a worker during one, including itself."""
        everything = (other for run in self._scenario.runs.values() for other in run.requests._requests)
        return [other for other in everything if other.ended_at >= request.began_at]

    def note_exit(self, worker):
        """Check that the calls fail whose provider has just exited."""
        for request in self._requests:
            if request.is_job or request.is_paused:
                continue
            if request.ended_at == inf and worker in request.workers:
                self._run.soon(self._check_ended, request, worker)

    def _check_ended(self, request, worker):
        if request.ended_at == inf:
            self._fail(
                "calls", f"{self._describe(request)} goes on waiting for {worker.name}, which has exited"
            )

    async def call_all(self):
        """Call every worker, and return how many different ones have answered."""
        request = self._create(120.0, 0.0, allowed_starts=inf)
        results = [result async for result in self._run.node.call_all("work", request.number, timeout=120)]
        request.ended_at = self._scenario.now
        if len(set(request.workers)) < len(request.workers):
            self._fail("handlers", f"{self._describe(request)} ran twice at one worker")
        return len({result.worker for result in results if result.value == request.number})

    async def map(self, count, *, retry=False, timeout=None, may_fail=True):
        """Give jobs to the workers, and check that each has one result."""
        options = {"allowed_starts": inf if retry else 1, "is_job": True}
        jobs = [
            self._create(timeout, self._run.random.choice((0, 0.1, 1.5)), **options) for _ in range(count)
        ]
        numbers = [job.number for job in jobs]
        results = Counter()
        async for result in self._run.node.map("work", numbers, retry=retry, timeout=timeout):
            results[result.job] += 1
            job = self._requests[result.job]
            job.ended_at = self._scenario.now
            if result.error is None:
                self._check_answer(job, result.value)
            elif not (may_fail and self._explains_job(result.error, retry, timeout)):
                self._fail("jobs", f"{self._describe(job)} failed with {result.error!r}")
        if results != Counter(numbers):
            self._fail("jobs", f"{self._run.name} gave {count} jobs, and got these results: {dict(results)}")

    def _explains_job(self, error, retry, timeout):
        if isinstance(error, covey.CallTimeout):
            return timeout is not None
        # The event of the last loss may still be on its way.
        return isinstance(error, covey.ProviderGone) and (not retry or self._losses() + 1 >= DEFAULT_ATTEMPTS)

    def _losses(self):
        """Return how often at most a worker has been lost: it has exited here, dropped this run, or is leaving."""
        run = self._run
        return sum(
            max(run.exit_counts[other.name], other.left_at < inf) + other.exit_counts[run.name]
            for other in self._scenario.runs.values()
        )
