"""The services that this node offers, and the calls that it has to answer.

A service is drained in this order, so that no call is lost:

1. It is withdrawn. Calls that wait, or that arrive from now on, are refused as not started, and callers move on.
2. Running calls get its `drain` time to finish. Those that are left are cancelled and fail.
3. A node that leaves tells its peers which of their calls it has seen. Later ones are in flight, and move on too.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from uuid import UUID

from covey.bounded import BoundedTable
from covey.errors import OptionError, StateError

from ..peer import Peer
from ..topics.host import ServiceCounters
from . import DEFAULT_DRAIN
from .messages import (
    BUSY,
    CALLER_LOST,
    CANCELLED,
    LEAVING,
    MAX_SERVICES,
    NOT_PERMITTED,
    UNKNOWN,
    WITHDRAWN,
    Answer,
    Failure,
    Forget,
    Offers,
    Request,
    Started,
)
from .runner import Execution, Outcome
from .sender import Sender
from .server import Call, Serving

_log = logging.getLogger(__name__)
_MAX_LOST_CALLERS = 1024
_MAX_LINGER = 2.0
"""Seconds that a leaving node waits for its callers to confirm its last messages."""


class _Client:
    """A peer that has called: its open calls by number, and the number of its latest one."""

    __slots__ = ("calls", "last_number", "uuid")

    def __init__(self, uuid: UUID) -> None:
        self.uuid = uuid
        self.calls: dict[int, _Incoming] = {}
        self.last_number = 0


class _Incoming(Execution):
    """A peer's call.

    Attributes:
        is_reported: whether the caller has got a failure before the handler ended.
    """

    __slots__ = ("arrived_at", "client", "is_reported", "provider", "request", "serving")

    def __init__(
        self, provider: Provider, serving: Serving, client: _Client, peer: Peer, request: Request
    ) -> None:
        super().__init__(Call(peer, request.service, request.data, request.encoding or 0), request.is_tracked)
        self.provider = provider
        self.serving = serving
        self.client = client
        self.request = request
        self.arrived_at = time.monotonic()
        self.is_reported = False

    def report_start(self) -> None:
        self.provider.sender.send(self.client.uuid, Started(self.request.number))

    def finish(self, outcome: Outcome) -> None:
        self.provider.reply(self, outcome)


class Provider:
    """All services of one node.

    Args:
        may_call: returns whether a peer may call a service, and reports a refusal.
        authorize: raises PermissionDenied unless this node may offer a service.
        changed: called when the offered services change.
        capacity_changed: called when a service's capacity changes.

    Attributes:
        failed: calls whose handler failed, or that ended without an answer.
        refused: calls that were refused before the handler ran.
        has_offered: whether the node ever offered a service.
        details: what the node states for the catalog.
    """

    def __init__(
        self,
        sender: Sender,
        may_call: Callable[[Peer, str], bool],
        authorize: Callable[[str], object],
        changed: Callable[[], None],
        capacity_changed: Callable[[], None],
    ) -> None:
        self.capacity_changed = capacity_changed
        self.sender = sender
        self.answered = self.failed = self.refused = 0
        self.has_offered = False
        self.details = ""
        self._may_call = may_call
        self._authorize = authorize
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._services: dict[str, Serving] = {}
        self._draining: dict[Serving, float] = {}
        """Withdrawn services that have running calls, with the loop time at which those are cancelled."""
        self._clients: dict[int, _Client] = {}
        """By `UUID.int`, which is much faster to hash."""
        self._lost_callers: BoundedTable[UUID, int] = BoundedTable(_MAX_LOST_CALLERS)
        """The latest call of each caller that exited, and may come back without having noticed."""
        self._is_leaving = self._has_left = False

    @property
    def offers(self) -> Offers:
        """The message that lists the current services."""
        names = tuple(sorted(self._services))
        capacities = tuple(self._services[name].capacity() for name in names)
        return Offers(names, capacities, self.details, accepts_bundles=True)

    @property
    def names(self) -> frozenset[str]:
        """The names of the current services."""
        return frozenset(self._services)

    def is_offered(self, serving: Serving) -> bool:
        """Whether a service is currently offered."""
        return self._services.get(serving.name) is serving

    def counters(self) -> list[ServiceCounters]:
        """Return the counters of each service."""
        return [
            ServiceCounters(
                service.name,
                service.answered + service.failed + service.refused,
                service.failed + service.refused,
                _median(service.durations),
            )
            for service in self._services.values()
        ]

    def offer(self, serving: Serving) -> None:
        """Offer a service. Raises StateError if it is already offered, OptionError if there are too many."""
        if serving.name in self._services:
            raise StateError(f"this node already offers {serving.name!r}")
        if len(self._services) >= MAX_SERVICES:
            raise OptionError("name", f"a node can offer at most {MAX_SERVICES} services")
        self._services[serving.name] = serving
        self._draining.pop(serving, None)
        self.has_offered = True
        self._changed()

    def rename(self, serving: Serving, name: str) -> None:
        """Implement `Serving.rename`."""
        if not self.is_offered(serving):
            raise StateError(f"service {serving.name!r} is not offered")
        if name == serving.name:
            return
        if name in self._services:
            raise StateError(f"this node already offers {name!r}")
        self._authorize(name)
        self._services[name] = self._services.pop(serving.name)
        serving.name = name
        self._changed()

    # -- draining

    def withdraw(self, *servings: Serving) -> None:
        """Stop offering services, and return the calls that have not started to their callers."""
        offered = {serving for serving in servings if self.is_offered(serving)}
        if not offered:
            return
        for serving in offered:
            del self._services[serving.name]
        self._changed()
        for call in self._calls_of(offered):
            if call.started_at is None:
                self._abort(call, UNKNOWN, "it was withdrawn before the call started")
            else:
                self._draining[call.serving] = self._loop.time() + call.serving.drain

    async def drain(self, serving: Serving, error: object) -> None:
        """Withdraw a service, let its running calls finish, and cancel those that take too long.

        Args:
            error: what ended its `async with` block, or None.

        Cancel: the running calls are cancelled at once.
        """
        self.withdraw(serving)
        try:
            if serving in self._draining:
                await serving._runner.wait_idle(self._draining[serving])
                if serving.drain and (late := sum(not call.is_stopped for call in self._calls_of([serving]))):
                    _log.warning(
                        "service %r cancels %d of its calls after %g s; to let them finish, raise drain= or --drain",
                        serving.name,
                        late,
                        serving.drain,
                    )
        finally:
            await self.end(serving, error)

    async def end(self, serving: Serving, error: object = None) -> None:
        """Cancel the calls of a service, and wait for their tasks."""
        self._cut_off([serving], error)
        await serving._runner.close()

    async def leave(self, error: object) -> None:
        """Drain all services, because the node is about to leave. Cancel: the running calls are cancelled at once."""
        self._is_leaving = True
        # The others, such as offered ports, end with the node in one step.
        self.withdraw(*filter(_was_called, self._services.values()))
        try:
            for serving in sorted(self._draining, key=self._draining.__getitem__):
                await self.drain(serving, error)
        finally:
            self._cut_off(list(self._draining), error)
            self._has_left = True
            for uuid in self.sender.connected() if self.has_offered else ():
                self._send_leaving(uuid)
            self.sender.flush()
        await self._wait_for_callers()

    async def _wait_for_callers(self) -> None:
        """Wait until callers have read the last messages. A goodbye takes other paths, and could overtake them."""
        callers = {client.uuid for client in self._clients.values()}
        # Older callers ignore `LEAVING`. Their calls in flight arrive in one round trip, and are refused in the next.
        rounds = 1 if all(map(self.sender.accepts_bundles, callers)) else 2
        if self.answered or self.failed:
            callers.update(self.sender.connected(within=_MAX_LINGER))  # Their first call may be on its way.
        if not callers:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(DEFAULT_DRAIN):
                await self.sender.wait_sent(callers)
            async with asyncio.timeout(_MAX_LINGER):
                for _ in range(rounds):
                    await self.sender.wait_read(callers)

    def _send_leaving(self, uuid: UUID) -> None:
        client = self._clients.get(uuid.int)
        self.sender.send(
            uuid, Failure(client.last_number if client else 0, LEAVING, "its provider is leaving")
        )

    def _cut_off(self, servings: Collection[Serving], error: object = None) -> None:
        """Cancel the calls of some services. After an exception, one of the calls may be to blame."""
        code = CANCELLED if isinstance(error, Exception) else WITHDRAWN
        for call in self._calls_of(servings):
            self._abort(call, code, "it was withdrawn")
        for serving in servings:
            self._draining.pop(serving, None)

    def withdraw_all_but(self, may_offer: Callable[[str], bool]) -> None:
        """Withdraw the services that this node may no longer offer, and stop their calls."""
        forbidden = [
            serving for serving in (*self._services.values(), *self._draining) if not may_offer(serving.name)
        ]
        self.withdraw(*forbidden)
        self._cut_off(forbidden)

    def recheck_permissions(self, peer: Peer) -> None:
        """Stop the calls that a peer may no longer make."""
        for call in self._calls_from(peer.uuid):
            if not self._may_call(peer, call.serving.name):
                self._abort(call, NOT_PERMITTED, "its provider no longer permits the call")

    async def close(self) -> None:
        """Stop every call."""
        servings = {*self._services.values(), *self._draining, *(call.serving for call in self._calls())}
        self._services.clear()
        self._draining.clear()
        for serving in servings:
            await serving._runner.close()

    # -- calls

    def handle_call(self, peer: Peer, request: Request) -> None:
        """Start a call, or refuse it."""
        uuid, number = peer.uuid, request.number
        client = self._clients.get(uuid.int) or self._clients.setdefault(uuid.int, _Client(uuid))
        client.last_number = number
        serving = self._services.get(request.service)
        if not self._may_call(peer, request.service):
            self._refuse(
                serving, uuid, Failure(number, NOT_PERMITTED, "its provider does not permit the call")
            )
        elif serving is None or self._is_leaving:
            if serving is not None:
                self.withdraw(serving)
            self._refuse(None, uuid, Failure(number, UNKNOWN, "no such service"))
        elif serving._room <= self.sender.backlog(uuid) or number in client.calls:
            self._refuse(serving, uuid, Failure(number, BUSY, "too many calls are waiting for it"))
        else:
            client.calls[number] = call = _Incoming(self, serving, client, peer, request)
            serving._runner.submit(call, request.timeout)

    def handle_forget(self, uuid: UUID, message: Forget) -> None:
        """Cancel a call whose caller has stopped waiting, or return one that it recalls and that has not started."""
        client = self._clients.get(uuid.int)
        if client is None or (call := client.calls.get(message.number)) is None:
            return
        if not message.is_recall:
            call.serving._runner.stop(call)
        elif call in call.serving._runner.waiting:
            self._abort(call, BUSY, "it was recalled")

    def reply(self, call: _Incoming, outcome: Outcome) -> None:
        """Send the outcome of a call; in JSON if the caller supports only bytes."""
        client, request, serving = call.client, call.request, call.serving
        del client.calls[request.number]
        if isinstance(outcome, tuple):
            encoding, data = outcome
            if request.encoding is None:
                from ..topics.json_values import to_payload

                encoding, data = 0, to_payload(encoding, data)
            # A tracked call queued behind a hung handler would never start, and so never time out.
            capacity = serving._runner.capacity(allow_queue=not request.is_tracked)
            self.answered += 1
            serving.answered += 1
            serving.durations.append(time.monotonic() - call.arrived_at)
            answer = Answer(request.number, data, encoding, capacity)
            self.sender.send(client.uuid, answer, len(data), is_last=not client.calls)
        elif not call.is_reported:
            self.failed += 1
            serving.failed += 1
            if outcome is not None:
                self.sender.send(client.uuid, Failure(request.number, outcome.code, outcome.reason))
            elif call.is_tracked or not call.is_stopped:
                self.sender.send(client.uuid, Failure(request.number, CANCELLED, "it was cancelled"))

    def _abort(self, call: _Incoming, code: int, reason: str) -> None:
        """Fail a call at once, and stop its handler."""
        if call.is_reported or call.client.calls.get(call.request.number) is not call:
            return
        call.is_reported, serving, failure = True, call.serving, Failure(call.request.number, code, reason)
        serving._runner.stop(call)
        if code in (WITHDRAWN, CANCELLED):
            self.failed += 1
            serving.failed += 1
            self.sender.send(call.client.uuid, failure)
        else:
            self._refuse(serving, call.client.uuid, failure)

    def _refuse(self, serving: Serving | None, uuid: UUID, failure: Failure) -> None:
        self.refused += 1
        if serving is not None:
            serving.refused += 1
        self.sender.send(uuid, failure)

    def _calls(self) -> Iterator[_Incoming]:
        return (call for client in self._clients.values() for call in client.calls.values())

    def _calls_of(self, servings: Collection[Serving]) -> list[_Incoming]:
        """Return the calls of some services, waiting ones first: stopping a running one could start them."""
        calls = [call for call in self._calls() if call.serving in servings]
        return sorted(calls, key=lambda call: call in call.serving._runner.running)

    def _calls_from(self, uuid: UUID) -> list[_Incoming]:
        """Return a peer's calls, newest first: stopping an older one could start a newer one."""
        client = self._clients.get(uuid.int)
        return [] if client is None else list(reversed(client.calls.values()))

    def keys_of(self, serving: Serving) -> list[tuple[UUID, int]]:
        """Implement `Serving.tasks`."""
        return [(call.client.uuid, call.request.number) for call in self._calls_of([serving])]

    # -- callers

    def is_serving(self, uuid: UUID) -> bool:
        """Whether a call from a peer is running or waiting."""
        return uuid.int in self._clients and bool(self._clients[uuid.int].calls)

    def exited(self, uuid: UUID) -> None:
        """Cancel the calls of a peer that exited."""
        for call in self._calls_from(uuid):
            call.serving._runner.stop(call)
        if (client := self._clients.pop(uuid.int, None)) is not None:
            self._lost_callers[uuid] = client.last_number

    def introduce(self, uuid: UUID) -> None:
        """Fail the calls that a newly connected peer made before this node lost it."""
        if (number := self._lost_callers.pop(uuid, None)) is not None:
            self.sender.send(uuid, Failure(number, CALLER_LOST, "its provider lost contact with this node"))
        if self._has_left:
            self._send_leaving(uuid)


def _was_called(serving: Serving) -> bool:
    return bool(serving.answered or serving.failed or serving.refused or serving._runner.running)


def _median(durations: Collection[float]) -> float:
    """Return the median, or 0 if there is none. Importing `statistics` would slow down every `covey call`."""
    ordered = sorted(durations) or [0.0]
    return (ordered[(len(ordered) - 1) // 2] + ordered[len(ordered) // 2]) / 2
