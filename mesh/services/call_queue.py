"""The calls and streams that wait at their caller for a provider of one service, with the same tags."""

import asyncio
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable
from math import inf
from operator import attrgetter

from covey.errors import CallRefused, ServiceError
from covey.util.internals import ResumingFuture

from ..peer import Peer
from .messages import MAX_TIMEOUT, MAX_WAITING, Answer
from .open_call import Candidate, NotStarted, OpenCall
from .overload import is_late
from .scheduler import REVIEW_INTERVAL, Scheduler, SchedulerHost
from .tags import NO_TAGS, Tags

_MADE_AT = attrgetter("made_at")
_ANSWERING_TIME = 3
"""A provider counts as responsive until this many times a call's timeout have passed since its latest answer."""


class AwaitedCall(OpenCall):
    """A call for which a task waits.

    Attributes:
        deadline: the loop time at which it times out.
        tags: those that its provider must have.
        is_queued: whether it is in a `CallQueue`.
        started_at: the loop time at which its provider reported its start, if it has.
    """

    waiter: asyncio.Future[None]
    data: bytes
    encoding: int
    deadline: float
    tags: Tags = NO_TAGS
    is_queued: bool = False
    started_at: float = -inf
    outcome: Answer | Exception | None = None

    def handle_start(self) -> None:
        """Record when the provider started the call."""
        self.started_at = self.waiter.get_loop().time()

    def resolve(self, outcome: Answer | Exception) -> bool:
        """Store the outcome and wake the waiting task; return False if the task no longer waits."""
        if self.waiter.done():
            return False
        self.outcome = outcome
        self.waiter.set_result(None)
        return True

    def resume(self, answer: Answer) -> bool:
        """Like `resolve`, but the task may continue before this returns."""
        if type(self.waiter) is not ResumingFuture or self.waiter.done():
            return self.resolve(answer)
        self.outcome = answer
        self.waiter.resume()
        return True


class CallQueue:
    """The calls of `Node.call` and `Node.stream` that wait to be sent, oldest first.

    The queue closes when its service has no provider left.
    """

    may_overfill = True

    def __init__(
        self,
        caller: SchedulerHost,
        service: str,
        tags: Tags,
        send: Callable[[AwaitedCall, float], None],
        on_close: Callable[[], object],
    ) -> None:
        self.scheduler = Scheduler(caller, service, tags, self)
        self.longest_timeout = 0.0
        self._send = send
        self._congested = caller.sender.congested
        self._on_close = on_close
        self._calls: deque[AwaitedCall] = deque()

    def __len__(self) -> int:
        return len(self._calls)

    def submit(self, call: AwaitedCall, now: float) -> None:
        """Send a call as soon as a provider can take it. The call must later be passed to `end`."""
        scheduler = self.scheduler
        if scheduler.direct is not None and not (self._calls or self._congested):
            scheduler.assign(call, scheduler.direct, now)
            self._send(call, now)
            return
        if not (self._calls or scheduler.waiting):
            self.longest_timeout = 0.0
        # The timeout is rounded to whole seconds, because any increase of `longest_timeout` renews all reservations,
        # even one that is only a rounding error.
        timeout = round(min(call.deadline - now, MAX_TIMEOUT))
        self.longest_timeout = max(self.longest_timeout, timeout)
        if not self._calls and scheduler.send_at_once(call, now, self._send):
            return
        call.is_queued = True
        if self._calls and call.made_at < self._calls[-1].made_at:
            insort(self._calls, call, key=_MADE_AT)
        else:
            self._calls.append(call)
        self.scheduler.wake()

    def end(self, call: AwaitedCall) -> None:
        """Forget a call, whether it has been sent or not."""
        if call.candidate is not None:
            outcome = call.outcome
            self.scheduler.vacate(call, outcome)
            if call.has_choice:
                self._note_result(call)
            if self._calls or (call.has_choice and self.scheduler.waiting):
                self.scheduler.wake()
        elif call.is_queued:
            # The search starts by bisection, because a linear one would make cancelling all calls take quadratic time.
            first_of_its_age = bisect_left(self._calls, call.made_at, key=_MADE_AT)
            del self._calls[self._calls.index(call, first_of_its_age)]
            self.scheduler.wake()

    def _note_result(self, call: AwaitedCall) -> None:
        """Report a call's outcome to the scheduler, if it shows whether the provider's handler works."""
        outcome = call.outcome
        if isinstance(outcome, Answer):
            self.scheduler.note_result(call.candidate, None)
        elif isinstance(outcome, ServiceError) or (
            isinstance(outcome, TimeoutError) and not _is_excused(call)
        ):
            self.scheduler.note_result(call.candidate, outcome)

    def fail_all(self, make_error: Callable[[], Exception]) -> None:
        """End the calls that have not been sent."""
        while self._calls:
            self._take().resolve(make_error())

    def _take(self) -> AwaitedCall:
        call = self._calls.popleft()
        call.is_queued = False
        return call

    # -- for the scheduler

    def new_candidate(self, peer: Peer, _now: float) -> Candidate:
        """Implement `Backlog`."""
        return Candidate(peer, peer.name)

    def prepare(self, now: float) -> None:
        """Implement `Backlog`."""
        candidates = self.scheduler.candidates.values()
        if not candidates:
            self.fail_all(lambda: NotStarted(None))
            self.scheduler.close()
            self._on_close()
            return
        self._drop_ended(now)
        if self.scheduler.is_saturated:
            self._refuse_excess(max(0, MAX_WAITING * len(candidates) - len(self.scheduler.waiting)), now)

    def _drop_ended(self, now: float) -> None:
        """Drop the next calls if they have timed out or been cancelled, so that no slot is spent on them."""
        calls = self._calls
        while calls and (now >= calls[0].deadline or calls[0].waiter.done()):
            self._take().resolve(TimeoutError())

    def _refuse_excess(self, limit: int, now: float) -> None:
        """Refuse the newest calls beyond `limit`, after a wait of `REVIEW_INTERVAL` in which a burst can clear."""
        calls = self._calls
        while len(calls) > limit and calls[limit].made_at + REVIEW_INTERVAL <= now:
            call = calls.pop()
            call.is_queued = False
            call.resolve(CallRefused("too many calls are waiting for it", call.service))

    def waiting_since(self) -> float:
        """Implement `Backlog`."""
        return self._calls[0].made_at

    def has_call_for(self, _candidate: Candidate) -> bool:
        """Implement `Backlog`."""
        return bool(self._calls)

    def send_next(self, candidate: Candidate, now: float) -> None:
        """Implement `Backlog`."""
        call = self._take()
        self.scheduler.assign(call, candidate, now)
        self._send(call, now)
        self._drop_ended(now)


def _is_excused(call: AwaitedCall) -> bool:
    """Whether a call timed out because it waited for a slot, so that its provider is not to blame.

    A late start is no excuse for a provider that has answered nothing recently, because its handler may hang.
    """
    if call.is_waiting:
        return True
    assert call.candidate is not None
    timeout = call.deadline - call.made_at
    time_left = call.deadline - max(call.sent_at, call.started_at)
    is_answering = call.candidate.answered_at > call.deadline - _ANSWERING_TIME * timeout
    return is_answering and is_late(time_left, timeout)
