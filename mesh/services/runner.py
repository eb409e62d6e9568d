"""Runs the handler of one service for its calls, at most `limit` at a time and in order of arrival.

::

    submit ──► waiting ──► running ──► finish
                  │           │  a plain handler runs in the event loop or a thread; an awaitable gets a task
                  └── stop ───┘

Any handler may block the event loop. Unless it has just been fast, it therefore starts in an iteration of its own,
after the report of its start and earlier answers have been sent.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
import types
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Any, TypeAlias

from covey.errors import InvalidValue, ServiceError
from covey.system.threads import ThreadCache

from .call import Call
from .deadlines import Deadlines
from .messages import FAILED, MAX_CAPACITY, Failure
from .values import encode_content

_log = logging.getLogger(__name__)
_FAST_HANDLER_TIME = 0.002
"""A plain handler that takes fewer seconds than this runs several times without yielding to the event loop."""
_SHORT_CALL_TIME = 0.01
"""For calls that take fewer seconds than this, a round trip between two calls would dominate the throughput."""
_MAX_PREFETCH, _CALLS_PER_PREFETCH = 15, 8
"""Prefetching grows slowly, so that a few short jobs do not attract all the long ones that follow."""
_MAX_BLOCKING_TIME = 0.5
"""Seconds for which a handler may block the event loop without a warning."""
_PLAIN_TYPES = frozenset((bytes, str, dict, list, tuple, int, float, bool, type(None)))
"""Answers that are known not to be awaitable, which is slow to find out."""

Outcome: TypeAlias = "tuple[int, bytes] | Failure | None"
"""The encoding and data of an answer, a failure, or None if the call was stopped."""


def is_async(handler: Callable[..., object]) -> bool:
    """Whether a function, or a callable object, is defined with `async def`."""
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(type(handler).__call__)


class Execution:
    """One call on its way through a `Runner`.

    Attributes:
        is_tracked: whether `report_start` must be called.
        started_at: monotonic time at which the handler was called; None until then.
        is_stopped: whether nobody waits for its answer any more.
    """

    __slots__ = ("call", "has_deadline", "is_stopped", "is_tracked", "started_at", "work")

    def __init__(self, call: Call, is_tracked: bool) -> None:  # noqa: FBT001 - keywords are slower
        self.call = call
        self.is_tracked = is_tracked
        self.started_at: float | None = None
        self.is_stopped = self.has_deadline = False
        self.work: tuple[asyncio.Task[None], Awaitable[object]] | None = None

    def report_start(self) -> None:
        """Called just before the handler."""
        raise NotImplementedError

    def finish(self, outcome: Outcome) -> None:
        """Called once, when the handler has ended or will not run."""
        raise NotImplementedError


class Runner:
    """Runs a handler.

    Args:
        thread: whether to call it in threads.
        capacity_changed: called when a plain handler turns out to return awaitables.

    Attributes:
        context: each call runs in a copy of it.
    """

    def __init__(
        self,
        handler: Callable[[Call], object],
        limit: int,
        capacity_changed: Callable[[], None],
        *,
        thread: bool,
    ) -> None:
        self.limit = limit
        self.context = copy_context()
        self.waiting: OrderedDict[Execution, None] = OrderedDict()
        self.running: dict[Execution, None] = {}
        self._handler = handler
        self._capacity_changed = capacity_changed
        self._threads = ThreadCache() if thread else None
        self._is_concurrent = thread or is_async(handler)
        """False while the handler is assumed to do all its work in the event loop, one call at a time."""
        self._is_fast = self._has_warned = self._is_starting = self._is_yielding = False
        self._short_calls = 0
        """Short calls since the last long one, up to the number that allows the most prefetching."""
        self._loop = asyncio.get_running_loop()
        self._deadlines = Deadlines(self.stop)
        self._watchers: list[asyncio.Event] = []
        """Set when a call ends or is stopped."""

    def capacity(self, *, allow_queue: bool) -> int:
        """Implement `Serving.capacity`."""
        capacity = self.limit if self._is_concurrent else 1
        if allow_queue:
            capacity += self._short_calls // _CALLS_PER_PREFETCH
        return capacity if capacity < MAX_CAPACITY else MAX_CAPACITY

    def submit(self, execution: Execution, timeout: float) -> None:
        """Run a call when it has its turn, and stop it after `timeout` seconds unless that is 0."""
        if self.waiting or self._is_yielding or len(self.running) >= self.limit:
            self.waiting[execution] = None
        else:
            self._start(execution)
        if timeout and (execution in self.running or execution in self.waiting):
            execution.has_deadline = True
            self._deadlines.add(execution, self._loop.time() + timeout)

    def stop(self, execution: Execution) -> None:
        """Cancel a call. A thread cannot be cancelled, so such a call keeps its slot until the handler returns."""
        if execution.is_stopped:
            return
        execution.is_stopped = True
        if execution.started_at is None:
            self._end(execution, None)
        elif execution.work is not None:
            task, awaitable = execution.work
            task.cancel()
            task.add_done_callback(lambda _: self._end_unstarted_task(execution, awaitable))
        for changed in self._watchers:
            changed.set()

    async def wait_idle(self, until: float) -> None:
        """Wait until no call is left whose answer is wanted, or until a time of the event loop."""
        self._watchers.append(changed := asyncio.Event())
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(None if until == inf else until):
                    while self.waiting or not all(execution.is_stopped for execution in self.running):
                        changed.clear()
                        await changed.wait()
        finally:
            self._watchers.remove(changed)

    def stop_all(self) -> None:
        """Cancel all calls. Handlers in threads are left running, and their calls end now."""
        for execution in [*self.waiting, *self.running]:
            self.stop(execution)
            if execution.work is None:
                self._end(execution, None)

    async def close(self) -> None:
        """Cancel all calls, wait for their tasks, and release the timer and the idle threads."""
        self.stop_all()
        self._deadlines.close()
        self._deadlines = Deadlines(self.stop)
        if self._threads is not None:
            self._threads.release()
        tasks = [execution.work[0] for execution in self.running if execution.work is not None]
        await asyncio.gather(*tasks, return_exceptions=True)

    # -- starting

    def _start_waiting(self) -> None:
        if self._is_starting:  # Calls that end at once would otherwise nest.
            return
        self._is_starting = True
        try:
            while self.waiting and len(self.running) < self.limit and not self._is_yielding:
                self._start(self.waiting.popitem(last=False)[0])
        finally:
            self._is_starting = False

    def _start(self, execution: Execution) -> None:
        self.running[execution] = None
        if not execution.is_tracked and (self._is_concurrent or self._is_fast):
            self._invoke(execution)
            return
        self._is_yielding = True
        if execution.is_tracked:
            execution.report_start()
        self._loop.call_soon(self._take_turn, execution)

    def _take_turn(self, execution: Execution) -> None:
        if not execution.is_stopped:
            self._invoke(execution)
        # The first step of an async handler comes first, so that the next call's timer does not include it.
        self._loop.call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._is_yielding = False
        self._start_waiting()

    def _invoke(self, execution: Execution) -> None:
        execution.started_at = began = time.monotonic()
        call, context = execution.call, self.context.copy()
        answer, error = None, None
        try:
            if self._threads is not None:
                work = partial(context.run, self._handler, call)
                self._threads.run(work, f"covey service {call.service}", partial(self._returned, execution))
                return
            answer = context.run(self._handler, call)
        except BaseException as raised:  # A handler may raise anything.
            error = raised
        seconds = time.monotonic() - began
        self._is_fast = seconds < _FAST_HANDLER_TIME
        if seconds > _MAX_BLOCKING_TIME:
            self._warn_of_blocking(call, seconds)
        self._returned(execution, answer, error)

    def _returned(self, execution: Execution, answer: object, error: BaseException | None) -> None:
        if type(answer) in _PLAIN_TYPES or not inspect.isawaitable(answer):
            self._conclude(execution, answer, error)
        elif execution.is_stopped:
            self._end_unstarted_task(execution, answer)
        else:
            work = self._await(execution, answer)
            task = self._loop.create_task(work, name="service call", context=self.context.copy())
            execution.work = task, answer
            if not self._is_concurrent:
                self._is_concurrent = True
                self._capacity_changed()

    async def _await(self, execution: Execution, awaitable: Awaitable[object]) -> None:
        try:
            answer = await self._watch(execution.call, awaitable)
        except GeneratorExit:
            raise
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) and _is_cancelled():
                self._end(execution, None)
                raise
            self._conclude(execution, None, error)
        else:
            self._conclude(execution, answer, None)

    @types.coroutine
    def _watch(self, call: Call, awaitable: Awaitable[object]) -> Generator[Any, Any, object]:
        """Await a handler, and time each of its steps."""
        is_coroutine = isinstance(awaitable, (types.CoroutineType, types.GeneratorType))
        steps: Any = awaitable if is_coroutine else awaitable.__await__()
        resume, argument = steps.send, None
        while True:
            began = time.monotonic()
            try:
                request = next(steps) if argument is None and not is_coroutine else resume(argument)
            except StopIteration as end:
                return end.value
            finally:
                if (seconds := time.monotonic() - began) > _MAX_BLOCKING_TIME:
                    self._warn_of_blocking(call, seconds)
            try:
                resume, argument = steps.send, (yield request)
            except BaseException as error:
                resume, argument = steps.throw, error

    def _warn_of_blocking(self, call: Call, seconds: float) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "the handler of service %r blocked this node for %.1f s; "
                "to keep the node responsive, give a plain function to serve(..., thread=True)",
                call.service,
                seconds,
            )

    # -- ending

    def _conclude(self, execution: Execution, answer: object, error: BaseException | None) -> None:
        """End a call with what its handler returned or raised."""
        if error is None:
            self._end(execution, None if execution.is_stopped else _encoded(execution.call, answer))
        elif isinstance(error, (SystemExit, KeyboardInterrupt)):
            self._loop.call_soon(_raise, error)  # This ends the program, and not only a connection.
            self._end(execution, None)
        else:
            self._end(execution, None if execution.is_stopped else _failure(execution.call, error))

    def _end_unstarted_task(self, execution: Execution, awaitable: Awaitable[object]) -> None:
        if inspect.iscoroutine(awaitable):
            awaitable.close()
        self._end(execution, None)

    def _end(self, execution: Execution, outcome: Outcome) -> None:
        if self.running.pop(execution, True) and self.waiting.pop(execution, True):
            return  # It has ended before.
        if execution.has_deadline:
            self._deadlines.discard(execution)
        if execution.started_at is not None:
            if time.monotonic() - execution.started_at >= _SHORT_CALL_TIME:
                self._short_calls = 0
            elif self._short_calls < _MAX_PREFETCH * _CALLS_PER_PREFETCH:
                self._short_calls += 1
        execution.work = None
        execution.finish(outcome)
        for changed in self._watchers:
            changed.set()
        if self.waiting:
            self._start_waiting()


def _encoded(call: Call, answer: object) -> tuple[int, bytes] | Failure:
    try:
        return encode_content(answer, None)
    except Exception as error:
        _log.warning("service %r returned an answer that cannot be sent: %s", call.service, error)
        return Failure(0, FAILED, str(error))


def _failure(call: Call, error: BaseException) -> Failure:
    if isinstance(error, ServiceError):
        return Failure(0, FAILED, error.reason)
    if isinstance(error, InvalidValue):
        return Failure(0, FAILED, str(error))
    _log.warning("service %r failed on a call from %r", call.service, call.peer.name, exc_info=error)
    return Failure(0, FAILED, type(error).__name__)


def _raise(error: BaseException) -> None:
    raise error


def _is_cancelled() -> bool:
    """Return whether this task itself was cancelled, rather than something that its handler awaited."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
