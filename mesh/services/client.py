"""The client side of services: outgoing calls."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from math import inf
from typing import TypeAlias
from uuid import UUID

import msgspec

from covey import timeouts, timers
from covey.bounded import BoundedTable
from covey.errors import (
    CallFailed,
    CallRefused,
    CallTimeout,
    NoService,
    ProviderGone,
    ServiceError,
    SocketClosed,
)
from covey.messaging.waiting import ResumingFuture
from covey.system.clock import boot_time

from ..peer import Liveness, Peer
from .clocks import ProviderClock
from .deadlines import Deadlines
from .messages import (
    BUSY,
    CALLER_LOST,
    CANCELLED,
    EXPIRED,
    FAILED,
    LEAVING,
    MAX_TIMEOUT,
    NOT_PERMITTED,
    UNKNOWN,
    WITHDRAWN,
    Answer,
    Clock,
    Failure,
    Forget,
    Items,
    Offers,
    Request,
)
from .pieces import request_lane
from .sender import Sender

_ERRORS: dict[int, type[CallFailed]] = {
    NOT_PERMITTED: CallRefused,
    BUSY: CallRefused,
    WITHDRAWN: ProviderGone,
    CANCELLED: ProviderGone,
}
_OFFERS_STEP = 0.5
"""The wait for offers is counted in steps, because the clock would count a stall in which the provider has left."""
_MAX_CLOCKS = 1024
NOT_ITSELF = "a node does not call itself; call the handler directly, or use a second node"
_LEFT = "the node left the mesh during the call"

Discover: TypeAlias = Callable[[Callable[[], object], float | None], Awaitable[None]]
"""Waits until a condition holds, no further provider is expected, or a timeout in seconds expires."""
ItemHandler: TypeAlias = "Callable[[OpenCall, Items], None]"
"""Receives the items of a stream."""


class Providers:
    """The providers of each service.

    Attributes:
        snapshots: the providers of each service as long as all of them are alive, which saves looking them up.
    """

    def __init__(self) -> None:
        self._by_service: dict[str, dict[UUID, None]] = {}
        self._turns: dict[str, int] = {}
        self.snapshots: dict[str, list[Peer]] = {}
        self.capacities: dict[int, dict[str, int]] = {}
        """By `UUID.int`, each peer's capacities by service, once it has sent its offers; empty for older nodes."""

    def offered(self, uuid: UUID, service: str) -> None:
        """Add a provider of a service."""
        self._by_service.setdefault(service, {})[uuid] = None
        self.snapshots.pop(service, None)

    def withdrew(self, uuid: UUID, service: str) -> None:
        """Remove a provider of a service."""
        offering = self._by_service.get(service, {})
        offering.pop(uuid, None)
        self.snapshots.pop(service, None)
        if not offering:
            self._turns.pop(service, None)
            self._by_service.pop(service, None)

    def withdrew_all(self, uuid: UUID) -> None:
        """Remove a provider from all services."""
        for service in list(self._by_service):
            self.withdrew(uuid, service)

    def of(self, service: str) -> tuple[UUID, ...]:
        """Return the providers of a service."""
        return tuple(self._by_service.get(service, ()))

    def next_turn(self, service: str) -> int:
        """Count a call of a service for round-robin, and return its number."""
        turn = self._turns.get(service, -1) + 1
        self._turns[service] = turn
        return turn

    def __contains__(self, service: str) -> bool:
        return service in self._by_service

    def services(self) -> tuple[str, ...]:
        """Return all services that have a provider."""
        return tuple(sorted(self._by_service))


class NotStarted(Exception):
    """The provider did not run its handler; `error` is None if it has no such service."""

    def __init__(self, error: CallFailed | None) -> None:
        super().__init__()
        self.error = error


class _Expired(NotStarted):
    """The provider did not run its handler, because the deadline had passed as far as it could tell."""


class OpenCall(msgspec.Struct, eq=False, kw_only=True):
    """A call from `Caller.send` until `Caller.end`. A `Struct` is much cheaper to create than an ordinary object.

    Attributes:
        code: the code of the failure that its provider sent; 0 for none.
        properties: encoded.
        on_items: None unless it is a stream.
    """

    service: str
    peer: Peer
    properties: bytes
    on_items: ItemHandler | None = None
    number: int = 0
    code: int = 0

    def handle_start(self) -> None:
        """Called when the provider starts the handler of a tracked call."""

    def resolve(self, outcome: Answer | Exception) -> bool:
        """Called with the answer or an error, perhaps before `send` returns; return False if it is too late."""
        raise NotImplementedError


class _AwaitedCall(OpenCall):
    """A call for which a task waits."""

    waiter: asyncio.Future[None]
    outcome: Answer | Exception | None = None

    def resolve(self, outcome: Answer | Exception) -> bool:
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


class Caller:
    """Sends one node's calls and jobs, and matches answers to them.

    Attributes:
        made: number of calls.
        failed: number of calls without an answer.
        late: number of answers that arrived after their call had ended.
        observers: functions to call when `can_send` may have changed for a peer, and on `close`.
    """

    def __init__(
        self,
        sender: Sender,
        peer_of: Callable[[UUID], Peer | None],
        may_offer: Callable[[Peer, str], bool],
        is_own: Callable[[str], bool],
    ) -> None:
        self.providers = Providers()
        self._is_own = is_own
        self.sender = sender
        self.made = 0
        self.failed = 0
        self.late = 0
        self.is_closed = False
        self.observers: list[Callable[[], None]] = []
        self._peer_of = peer_of
        self._may_offer = may_offer
        self._loop = asyncio.get_running_loop()
        self._last_number = 0
        self._waiting: dict[int, OpenCall] = {}
        self._deadlines: Deadlines[OpenCall] = Deadlines(_time_out)
        self._offers_waits: dict[UUID, tuple[float, float]] = {}
        """By provider, the seconds spent waiting for its offers, and the loop time at which the current step ends."""
        self._clocks: BoundedTable[int, ProviderClock] = BoundedTable(_MAX_CLOCKS)
        """By `UUID.int`. They outlast an outage, because the first reading after it is often delayed."""
        self._changed = asyncio.Event()
        sender.on_room = self.notify

    async def call(
        self,
        service: str,
        data: bytes,
        peer: Peer | None,
        timeout: float | None,
        encoding: int,
        properties: bytes,
        discover: Discover | None = None,
        on_items: ItemHandler | None = None,
        waited: float = 0.0,
    ) -> Answer:
        """Call a service of `peer`, or of the next provider in round-robin order, and return the answer.

        Without `peer`, a call that a provider has not started moves on to the next one. If all known ones have
        withdrawn, `discover` may find another: a node that has just started may have met only the one that is leaving.
        With `on_items`, the call is a stream, whose reader takes charge of the timeout after the first item.
        The seconds that the call has already `waited` for discovery are part of its timeout.

        Raises:
            NoService: no peer offers it.
            CallFailed: or one of its subclasses.
        """
        self.made += 1
        deadline = inf if timeout is None else self._loop.time() + timeout - waited
        tried: tuple[UUID, ...] = ()
        refusal: CallFailed | None = None
        try:
            while True:
                provider = self._choose(service, tried) if peer is None else peer
                if provider is None:
                    break
                try:
                    if not self.can_send(provider, service):
                        await self._wait_for(provider, service, deadline, is_chosen=peer is not None)
                    # A lone call resumes as its answer is read, which saves an iteration of the event loop.
                    waiter = asyncio.Future(loop=self._loop) if self._waiting else ResumingFuture()
                    call = _AwaitedCall(
                        waiter, service=service, peer=provider, properties=properties, on_items=on_items
                    )
                    try:
                        self._begin(call, data, encoding, deadline)
                        await waiter
                    except asyncio.CancelledError:
                        self.cancel(call)
                        raise
                    finally:
                        self._deadlines.discard(call)
                        self._waiting.pop(call.number, None)
                    if isinstance(call.outcome, Answer):
                        return call.outcome
                    if isinstance(call.outcome, TimeoutError):
                        self.cancel(call)
                    assert call.outcome is not None
                    raise call.outcome
                except _Expired:
                    continue  # The provider has sent a new reading of its clock, and there may still be time.
                except NotStarted as refused:
                    tried = (*tried, provider.uuid)
                    if refused.error is not None:
                        refusal = refused.error
                if peer is not None:
                    break
                if refusal is None and discover is not None:
                    await self._find_another(service, tried, deadline, discover)
            if refusal is not None:
                raise refusal
            if peer is not None:
                raise NoService(service, peer.name)
            raise self.no_service(service)
        except TimeoutError:
            self.failed += 1
            raise CallTimeout(f"no answer within {timeout:g} s", service, peer.name if peer else "") from None
        except BaseException:
            self.failed += 1
            raise

    def no_service(self, service: str) -> NoService:
        """Return the error for a service that no peer offers."""
        if self._is_own(service):
            reason = f"only this node offers the service {service!r}, and {NOT_ITSELF}"
            return NoService(service, reason=reason)
        return NoService(service)

    async def _find_another(
        self, service: str, tried: Collection[UUID], deadline: float, discover: Discover
    ) -> None:
        def is_found() -> bool:
            return any(peer.uuid not in tried for peer in self.candidates(service))

        if not is_found():
            await discover(is_found, None if deadline == inf else deadline - self._loop.time())

    def _choose(self, service: str, tried: Collection[UUID]) -> Peer | None:
        """Return the next provider in round-robin order."""
        snapshot = None if tried else self.providers.snapshots.get(service)
        peers = snapshot or self._untried(service, tried)
        if not peers:
            return None
        chosen = peers[0] if len(peers) == 1 else peers[self.providers.next_turn(service) % len(peers)]
        if self._may_offer(chosen, service):
            return chosen
        self.providers.snapshots.clear()  # It has lost its permission since the snapshot was taken.
        return self._choose(service, tried)

    def _untried(self, service: str, tried: Collection[UUID]) -> list[Peer]:
        """Return the providers that a call may still try; evasive ones only if there are no others."""
        untried = [peer for peer in self.candidates(service) if peer.uuid not in tried]
        alive = [peer for peer in untried if peer.liveness is Liveness.ALIVE]
        are_all_usable = len(alive) == len(self.providers.of(service))
        if alive and are_all_usable:
            self.providers.snapshots[service] = alive
        return alive or untried

    def candidates(self, service: str) -> Iterator[Peer]:
        """Yield the peers that offer a service and are permitted to."""
        for uuid in self.providers.of(service):
            provider = self._peer_of(uuid)
            if provider is not None and self._may_offer(provider, service):
                yield provider

    def _begin(self, call: _AwaitedCall, data: bytes, encoding: int, deadline: float) -> None:
        """Send a call, and start its timeout."""
        timeout = deadline - self._loop.time()
        if timeout <= 0:
            raise TimeoutError
        if timeout > MAX_TIMEOUT:
            timeout = 0.0  # This means no limit.
        self._deadlines.add(call, deadline)
        self.send(call, data, encoding, timeout)

    def start_timeout(self, call: OpenCall, seconds: float) -> None:
        """Fail a stream unless `stop_timeout` is called in time. A timeout that is running is not extended."""
        if call.number in self._waiting and call not in self._deadlines:
            self._deadlines.add(call, self._loop.time() + seconds)

    def stop_timeout(self, call: OpenCall) -> None:
        """Stop the timeout of a stream, because an item has arrived."""
        self._deadlines.discard(call)

    # -- flow control, for calls and jobs

    def can_send(self, peer: Peer, service: str) -> bool:
        """Connect to a provider if necessary; return whether it has sent its offers and its queue has room.

        A call that is held back until then has certainly not run if the provider turns out to be gone.
        """
        uuid = peer.uuid
        if uuid.int not in self.providers.capacities:
            if self.is_closed or self._peer_of(uuid) is None:
                return False
            if service in peer.services:
                waited = self._count_wait_for_offers(uuid)
                if waited < timeouts.OFFERS.at(self.sender.round_trip(uuid)):
                    self.sender.connect(uuid)
                    return False
        return uuid.int not in self.sender.congested and not self.is_closed

    def _count_wait_for_offers(self, uuid: UUID) -> float:
        """Count the time spent waiting for a provider's offers, and return the total in seconds."""
        now = self._loop.time()
        waited, step_ends_at = self._offers_waits.setdefault(uuid, (0.0, now + _OFFERS_STEP))
        if now >= step_ends_at:
            if self.sender.is_up(uuid):  # No offers can arrive before that.
                waited += _OFFERS_STEP
            self._offers_waits[uuid] = waited, now + _OFFERS_STEP
        return waited

    async def _wait_for(self, peer: Peer, service: str, deadline: float, *, is_chosen: bool) -> None:
        """Wait until `can_send`. Raises NotStarted if the provider goes first, and TimeoutError at the deadline."""
        while True:
            if self.is_closed:
                raise SocketClosed(_LEFT)
            if (current := self._peer_of(peer.uuid)) is None:
                if is_chosen:
                    raise NotStarted(ProviderGone("its provider is gone", service, peer.name))
                raise NotStarted(None)
            has_withdrawn = not is_chosen and service not in current.services
            if has_withdrawn or not self._may_offer(current, service):
                raise NotStarted(None)
            if self.can_send(current, service):
                return
            if (now := self._loop.time()) >= deadline:
                raise TimeoutError
            # `notify` reports room in the queue, but the wait for offers advances only when it is polled.
            has_offers = peer.uuid.int in self.providers.capacities
            pause = MAX_TIMEOUT if has_offers else _OFFERS_STEP
            with suppress(TimeoutError):
                async with timers.timeout_at(min(deadline, now + pause)):
                    await self._changed.wait()

    def notify(self) -> None:
        """Wake the calls and jobs that wait for a provider."""
        self._changed.set()
        self._changed.clear()
        for callback in self.observers:
            callback()

    def send(
        self, call: OpenCall, data: bytes, encoding: int, timeout: float = 0.0, time_limit: float = 0.0
    ) -> None:
        """Send a call to a provider for which `can_send` holds. The call must later be passed to `end`.

        Args:
            timeout: seconds from now; 0 for no limit. For a tracked call, it limits only the arrival.
            time_limit: seconds from the start of the handler. Unless it is 0, the call is tracked.
        """
        uuid = call.peer.uuid
        waiting = self._waiting
        number = self._last_number + 1
        self._last_number = number
        call.number = number
        waiting[number] = call  # Sending may end the peer, which must fail this call too.
        deadline = inf
        if timeout:
            clock = self._clocks.get(uuid.int)
            # A deadline of minus infinity makes the provider return the call with a reading of its clock.
            deadline = -inf if clock is None else clock.deadline(timeout, boot_time())
        is_tracked = time_limit > 0
        request = Request(
            number,
            call.service,
            0.0 if is_tracked else timeout,
            data,
            encoding,
            is_tracked,
            deadline,
            call.on_items is not None,
            time_limit,
            call.properties,
        )
        self.sender.send(uuid, request, len(data), is_last=len(waiting) == 1)

    def is_calling(self, uuid: UUID) -> bool:
        """Whether a call to a peer is pending."""
        return any(call.peer.uuid == uuid for call in self._waiting.values())

    def cancel(self, call: OpenCall) -> None:
        """Notify a provider that a call was cancelled."""
        was_incomplete = self._discard_request(call)
        if not was_incomplete:  # A provider knows of a call only once it has the whole request.
            self.sender.send(call.peer.uuid, Forget(call.number))

    def recall(self, call: OpenCall) -> bool:
        """Ask for a call back if it has not started; return False if it is still being sent."""
        if self.sender.is_splitting(call.peer.uuid, request_lane(call.number)):
            return False
        self.sender.send(call.peer.uuid, Forget(call.number, is_recall=True))
        return True

    def _discard_request(self, call: OpenCall) -> bool:
        """Stop sending a large request; return whether the provider has not got all of it."""
        return self.sender.discard(call.peer.uuid, request_lane(call.number))

    def end(self, call: OpenCall) -> None:
        """Forget a call."""
        self._waiting.pop(call.number, None)

    # -- answers

    def handle_offers(self, peer: Peer, offers: Offers) -> None:
        """Store the capacities of a provider."""
        self.providers.capacities[peer.uuid.int] = dict(zip(offers.services, offers.capacities, strict=False))
        if offers.clock is not None:
            self.handle_clock(peer, Clock(offers.clock))
        self.notify()

    def handle_clock(self, peer: Peer, message: Clock) -> None:
        """Store a reading of a provider's clock."""
        clock = self._clocks.get(peer.uuid.int) or ProviderClock()
        clock.update(message.reading, boot_time(), has_jumped=message.has_jumped)
        self._clocks[peer.uuid.int] = clock

    def handle_items(self, peer: Peer, items: Items) -> None:
        """Pass items to their stream, or stop a handler that nobody listens to."""
        call = self._waiting.get(items.number)
        if call is None or call.on_items is None or call.peer.uuid.int != peer.uuid.int:
            self.sender.send(peer.uuid, Forget(items.number))
        else:
            call.on_items(call, items)

    def handle_started(self, peer: Peer, number: int) -> None:
        """Handle the start of a tracked call; ignore it unless it comes from the called peer."""
        call = self._waiting.get(number)
        if call is not None and call.peer.uuid == peer.uuid:
            call.handle_start()

    def handle_answer(self, peer: Peer, answer: Answer, *, came_alone: bool = False) -> None:
        """Handle an answer; ignore it unless it comes from the called peer.

        If it came alone and no other call is open, its task continues before this returns.
        """
        call = self._waiting.get(answer.number)
        at_once = came_alone and len(self._waiting) == 1
        if call is None or call.peer.uuid.int != peer.uuid.int:
            is_in_time = False
        elif at_once and type(call) is _AwaitedCall:
            is_in_time = call.resume(answer)
        else:
            is_in_time = call.resolve(answer)
        if not is_in_time:
            self.late += 1

    def handle_failure(self, peer: Peer, failure: Failure) -> None:
        """Handle a failure; ignore it unless it comes from the called peer."""
        uuid = peer.uuid
        number = failure.number
        if failure.code == CALLER_LOST:
            self._fail(
                lambda call: call.number <= number and call.peer.uuid == uuid, ProviderGone, failure.reason
            )
        elif failure.code == LEAVING:
            self.providers.withdrew_all(uuid)
            for call in self._calls(lambda call: call.peer.uuid == uuid):
                # The provider has seen the calls up to that number, except those that are still being sent.
                was_incomplete = self._discard_request(call)
                if was_incomplete or call.number > number:
                    call.resolve(NotStarted(None))
            self.notify()
        else:
            failed = self._waiting.get(number)
            if failed is None or failed.peer.uuid != uuid:
                self.late += 1
                return
            failed.code = failure.code
            was_awaited = failed.resolve(_error_of(failure, failed))
            if not was_awaited:
                self.late += 1

    def exited(self, uuid: UUID) -> None:
        """Handle the exit of a peer."""
        self.providers.withdrew_all(uuid)
        self.providers.capacities.pop(uuid.int, None)
        self._offers_waits.pop(uuid, None)
        self._fail(lambda call: call.peer.uuid == uuid, ProviderGone, "its provider left before it answered")
        self.notify()

    def recheck_permissions(self, peer: Peer) -> None:
        """Fail the calls to services that a peer may no longer offer."""
        self._fail(
            lambda call: call.peer.uuid == peer.uuid and not self._may_offer(peer, call.service),
            CallRefused,
            "its provider may not offer it any more",
        )

    def fail_all_but(self, may_call: Callable[[str], bool]) -> None:
        """Fail the calls to services that this node may no longer call."""
        reason = "this node's certificate does not permit it any more"
        self._fail(lambda call: not may_call(call.service), CallRefused, reason)

    def _calls(self, matches: Callable[[OpenCall], bool]) -> list[OpenCall]:
        return [call for call in self._waiting.values() if matches(call)]

    def _fail(self, matches: Callable[[OpenCall], bool], kind: type[CallFailed], reason: str) -> None:
        for call in self._calls(matches):
            self._discard_request(call)
            call.resolve(kind(reason, call.service, call.peer.name))

    def close(self) -> None:
        """Fail all pending calls."""
        self.is_closed = True
        self._deadlines.close()
        self.notify()
        for call in list(self._waiting.values()):
            call.resolve(SocketClosed(_LEFT))


def _time_out(call: OpenCall) -> None:
    call.resolve(TimeoutError())


def _error_of(failure: Failure, call: OpenCall) -> Exception:
    if failure.code == UNKNOWN:
        return NotStarted(None)
    if failure.code == EXPIRED:
        return _Expired(None)
    if failure.code == FAILED:
        return ServiceError(failure.reason, call.service, call.peer.name, code=failure.handler_code)
    error_type = _ERRORS.get(failure.code, CallFailed)
    error = error_type(failure.reason, call.service, call.peer.name)
    if failure.code == BUSY:
        return NotStarted(error)  # Another provider may have room.
    return error
