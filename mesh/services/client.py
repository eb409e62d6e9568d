"""The client side of services: outgoing calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import NamedTuple
from uuid import UUID

from msgspec.structs import replace

from covey.errors import (
    CallFailed,
    CallRefused,
    CallTimeout,
    NoService,
    ProviderGone,
    ServiceError,
    SocketClosed,
)

from ..links.links import Links
from ..peer import Liveness, Peer
from .messages import (
    BUSY,
    CALLER_LOST,
    CANCELLED,
    FAILED,
    NOT_PERMITTED,
    UNKNOWN,
    WITHDRAWN,
    Answer,
    Failure,
    Forget,
    Offers,
    Request,
    ServiceMessage,
    encode,
)

_ERRORS: dict[int, type[CallFailed]] = {
    FAILED: ServiceError,
    NOT_PERMITTED: CallRefused,
    BUSY: CallRefused,
    WITHDRAWN: ProviderGone,
    CANCELLED: ProviderGone,
}


class Sender:
    """Sends service messages to peers."""

    def __init__(self, links: Links) -> None:
        self._links = links

    def has_room(self, uuid: UUID) -> bool:
        """Connect to a peer if necessary; return whether its send queue has room."""
        self._links.reach(uuid)
        return self._links.outgoing.has_room(uuid)

    async def wait_for_room(self, uuid: UUID) -> None:
        """Connect to a peer if necessary, and wait until its queue has room, or it is gone."""
        await self._links.wait_for_room(uuid)

    def send(self, uuid: UUID, message: ServiceMessage) -> bool:
        """Send a message to a peer; return False if it is unknown."""
        return self.whisper(uuid, encode(message))

    def whisper(self, uuid: UUID, frames: Sequence[bytes]) -> bool:
        """Send frames to a peer; return False if it is unknown."""
        return self._links.send(uuid, frames)


class Providers:
    """The providers of each service, in round-robin order."""

    def __init__(self) -> None:
        self._by_service: dict[str, dict[UUID, None]] = {}
        self.capacities: dict[UUID, dict[str, int]] = {}
        """Each connected peer's capacities by service, once it has sent its offers; empty for older nodes."""

    def offered(self, uuid: UUID, service: str) -> None:
        """Add a provider of a service."""
        self._by_service.setdefault(service, {})[uuid] = None

    def withdrew(self, uuid: UUID, service: str) -> None:
        """Remove a provider of a service."""
        offering = self._by_service.get(service, {})
        offering.pop(uuid, None)
        if not offering:
            self._by_service.pop(service, None)

    def exited(self, uuid: UUID) -> None:
        """Remove a provider from all services."""
        self.capacities.pop(uuid, None)
        for service in list(self._by_service):
            self.withdrew(uuid, service)

    def of(self, service: str) -> tuple[UUID, ...]:
        """Return the providers of a service in round-robin order."""
        return tuple(self._by_service.get(service, ()))

    def services(self) -> tuple[str, ...]:
        """Return all services that have a provider."""
        return tuple(sorted(self._by_service))

    def rotate(self, uuid: UUID, service: str) -> None:
        """Move a provider to the end of the round-robin order."""
        offering = self._by_service.get(service, {})
        if uuid in offering:
            offering[uuid] = offering.pop(uuid)


class _OpenCall(NamedTuple):
    """A pending call."""

    service: str
    peer: Peer
    answer: asyncio.Future[Answer]
    on_start: Callable[[], None] | None


class NotStarted(Exception):
    """The provider did not run its handler; `error` is None if it has no such service."""

    def __init__(self, error: CallFailed | None) -> None:
        super().__init__()
        self.error = error


class Caller:
    """Sends one node's calls, and matches answers to them.

    Attributes:
        made: number of calls.
        failed: number of calls without an answer.
        late: number of answers that arrived after their call had ended.
        observers: functions to call when a peer has reported its capacities, and on `close`.
    """

    def __init__(
        self,
        sender: Sender,
        peer_of: Callable[[UUID], Peer | None],
        may_offer: Callable[[Peer, str], bool],
    ) -> None:
        self.providers = Providers()
        self.made = self.failed = self.late = 0
        self.is_closed = False
        self.observers: set[Callable[[], None]] = set()
        self._sender = sender
        self._peer_of = peer_of
        self._may_offer = may_offer
        self._numbers = count(1)
        self._waiting: dict[int, _OpenCall] = {}

    async def call(
        self, service: str, data: bytes, peer: Peer | None, timeout: float | None, encoding: int = 0
    ) -> Answer:
        """Call a service of `peer`, or of the next provider in round-robin order, and return the answer.

        Without `peer`, providers that are busy or no longer offer the service are skipped.

        Raises:
            NoService: no peer offers it.
            CallFailed: or one of its subclasses.
        """
        self.made += 1
        try:
            async with asyncio.timeout(timeout) as deadline:
                return await self._call(Request(0, service, 0.0, data, encoding), peer, deadline)
        except TimeoutError:
            self.failed += 1
            raise CallTimeout(f"no answer within {timeout:g} s", service, peer.name if peer else "") from None
        except BaseException:
            self.failed += 1
            raise

    async def _call(self, request: Request, peer: Peer | None, deadline: asyncio.Timeout) -> Answer:
        refusal: CallFailed | None = None
        for candidate in self.candidates(request.service, peer):
            try:
                return await self._call_provider(candidate, request, deadline)
            except NotStarted as refused:
                refusal = refused.error or refusal
        if refusal is None:
            raise NoService(request.service, peer.name if peer is not None else "")
        raise refusal

    def candidates(self, service: str, peer: Peer | None = None) -> Iterator[Peer]:
        """Yield the providers to try, evasive ones last."""
        if peer is not None:
            yield peer
            return
        evasive: list[Peer] = []
        for uuid in self.providers.of(service):
            provider = self._peer_of(uuid)
            if provider is None or not self._may_offer(provider, service):
                continue
            if provider.liveness is Liveness.ALIVE:
                yield provider
            else:
                evasive.append(provider)
        yield from evasive

    async def _call_provider(self, peer: Peer, request: Request, deadline: asyncio.Timeout) -> Answer:
        self.providers.rotate(peer.uuid, request.service)
        if not self._sender.has_room(peer.uuid):
            await self._sender.wait_for_room(peer.uuid)
        expires_at = deadline.when()
        timeout = (
            max(expires_at - asyncio.get_running_loop().time(), 0.001) if expires_at is not None else 0.0
        )
        number, answer = self.send(peer, request, timeout)
        try:
            return await answer
        except asyncio.CancelledError:
            self.cancel(number)
            raise
        finally:
            self.end(number)
            if answer.done() and not answer.cancelled():
                answer.exception()  # An error that arrived during cancellation must not be logged as unretrieved.

    def connect(self, peer: Peer) -> None:
        """Connect to a provider, which then reports its capacities."""
        self._sender.has_room(peer.uuid)

    def send(
        self, peer: Peer, request: Request, timeout: float, on_start: Callable[[], None] | None = None
    ) -> tuple[int, asyncio.Future[Answer]]:
        """Send a call to a provider; return its number and the answer. The caller must later pass the number to `end`.

        Args:
            on_start: called when the provider reports that the handler of a tracked call starts.

        Raises:
            NotStarted: the provider is gone.
        """
        number = next(self._numbers)
        if not self._sender.send(peer.uuid, replace(request, number=number, timeout=timeout)):
            raise NotStarted(ProviderGone("its provider is gone", request.service, peer.name))
        return number, self.expect(number, peer, request.service, on_start)

    def expect(
        self, number: int, peer: Peer, service: str, on_start: Callable[[], None] | None = None
    ) -> asyncio.Future[Answer]:
        """Return a new future for the answer to a call that was sent, even if it has failed since."""
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting[number] = _OpenCall(service, peer, answer, on_start)
        return answer

    def is_calling(self, uuid: UUID) -> bool:
        """Whether a call to a peer is pending."""
        return any(call.peer.uuid == uuid for call in self._waiting.values())

    def cancel(self, number: int) -> None:
        """Notify a provider that a call was cancelled."""
        self._sender.send(self._waiting[number].peer.uuid, Forget(number))

    def end(self, number: int) -> None:
        """Forget a call."""
        del self._waiting[number]

    # -- answers

    def handle_offers(self, peer: Peer, offers: Offers) -> None:
        """Store the capacities of a provider."""
        self.providers.capacities[peer.uuid] = dict(zip(offers.services, offers.capacities, strict=False))
        for callback in self.observers:
            callback()

    def handle_started(self, peer: Peer, number: int) -> None:
        """Handle the start of a tracked call; ignore it unless it comes from the called peer."""
        waiting = self._waiting.get(number)
        if waiting is not None and waiting.peer.uuid == peer.uuid and waiting.on_start is not None:
            waiting.on_start()

    def handle_answer(self, peer: Peer, message: Answer | Failure) -> None:
        """Handle an answer; ignore it unless it comes from the called peer."""
        waiting = self._waiting.get(message.number)
        if isinstance(message, Failure) and message.code == CALLER_LOST:
            for number, provider in self._waiting.items():
                if (
                    number <= message.number
                    and provider.peer.uuid == peer.uuid
                    and not provider.answer.done()
                ):
                    provider.answer.set_exception(
                        ProviderGone(message.reason, provider.service, provider.peer.name)
                    )
        elif waiting is None or waiting.peer.uuid != peer.uuid or waiting.answer.done():
            self.late += 1
        elif isinstance(message, Answer):
            waiting.answer.set_result(message)
        else:
            waiting.answer.set_exception(_error_of(message, waiting))

    def exited(self, uuid: UUID) -> None:
        """Handle the exit of a peer."""
        self.providers.exited(uuid)
        self._fail(lambda call: call.peer.uuid == uuid, ProviderGone, "its provider left before it answered")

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

    def _fail(self, matches: Callable[[_OpenCall], bool], kind: type[CallFailed], reason: str) -> None:
        for waiting in self._waiting.values():
            if not waiting.answer.done() and matches(waiting):
                waiting.answer.set_exception(kind(reason, waiting.service, waiting.peer.name))

    def close(self) -> None:
        """Fail all pending calls."""
        self.is_closed = True
        for callback in self.observers:
            callback()
        for waiting in self._waiting.values():
            if not waiting.answer.done():
                waiting.answer.set_exception(SocketClosed("the node left the mesh during the call"))


def _error_of(message: Failure, waiting: _OpenCall) -> Exception:
    if message.code == UNKNOWN:
        return NotStarted(None)
    error = _ERRORS.get(message.code, CallFailed)(message.reason, waiting.service, waiting.peer.name)
    return NotStarted(error) if message.code == BUSY else error
